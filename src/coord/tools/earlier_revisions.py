"""The revisions that earlier clusters have left on this host, so that a restore or a recovery goes above them (S55).

The clock alone does not suffice: it may have been ahead at an earlier restore, and release 0.6 had another scale.
Whatever cannot be read is passed over, because a restore is needed most when files are damaged.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from attrs import evolve, frozen

from coord.config import ServeConfig
from coord.config.etcd.data_directory import MEMBER_DATA
from coord.disk import ReadOnlyDisk
from coord.errors import NodeError
from coord.etcd.files.bolt_reader import open_bolt
from coord.etcd.files.from_etcd import EtcdView
from coord.helpers.atomic_file import write_atomically
from coord.mvcc.backend import Table
from coord.mvcc.revisions.restore import read_meta
from coord.store.data_directory import LEFT_NAME, LINEAGE_NAME, LOCK_NAME, STORE_NAME, read_lineage
from coord.store.lmdb.env import map_bytes_allowed
from coord.store.member_folder import data_path
from coord.store.offline.policy import Policy
from coord.store.offline.reader import ReadOnlyEngine
from coord.store.snapshot.backup_files import read_revision, revision_in_name
from coord.store.snapshot.file import MAGIC
from coord.tools.setup.layout import Layout

_FLOOR_SUFFIX: Final = ".coord-floor"
_REVISION_MAX: Final = 2**53
"""No restore leads higher, so such a number in a name or a file is no revision."""


@frozen
class Traces:
    """The places around a data directory, and around the backup from which it is made."""

    data_dir: Path
    backup_dirs: tuple[Path, ...]
    backup: Path | None

    @classmethod
    def around(cls, config: ServeConfig, backup: Path | None = None) -> Traces:
        """Return the places for a node with these settings. `backup` is None for a pipe, and for a recovery."""
        data_dir = Path(config.data_dir).absolute()
        if data_dir.match(str(MEMBER_DATA)):
            data_dir = data_dir.parents[1]  # etcd's runbooks remove `member`
        folders = [backup.absolute().parent] if backup else []
        if config.backup_dir:
            folders.append(Path(config.backup_dir).absolute())
        return cls(data_dir, tuple(dict.fromkeys(folders)), backup and backup.absolute())

    def inform(self, policy: Policy) -> Policy:
        """Return a policy that knows the highest revision in these places. This blocks."""
        found = [(0, "")]
        for place, read in self._sources():
            with suppress(OSError, NodeError, ValueError):
                for revision in read:
                    found.append((revision, str(place)))  # what came before an error counts
        revision, where = max(one for one in found if one[0] < _REVISION_MAX)
        return evolve(policy, found=revision, found_in=where)

    def remember(self, floor: int) -> list[str]:
        """Save a floor where it outlasts the data directory. Return what to tell the operator."""
        for folder in self._floor_folders():
            with suppress(OSError):
                write_atomically(folder / f".{self.data_dir.name}{_FLOOR_SUFFIX}", f"{floor}\n", 0o644)
                return []
        return [
            f"Warning: the new revision could not be noted in {self.data_dir.parent}. "
            "Before another restore, move this data aside there instead of deleting it, or check the clock."
        ]

    def _floor_folders(self) -> tuple[Path, ...]:
        """The directory around a mount point is often not writable."""
        return self.data_dir.parent, *self.backup_dirs

    def _sources(self) -> Iterator[tuple[Path, Iterator[int]]]:
        home = self.data_dir.parent
        homes = [home]
        folders = [self.data_dir / LEFT_NAME]
        if Layout.within(home).data == self.data_dir:
            folders += [home.parent] * _is_home(home)
            # As after `mv DIR DIR.old`.
            homes += [one for one in _listed(home.parent) if one != home and home.name in one.name and _is_home(one)]
        for folder in (*homes, *self.backup_dirs):
            yield from ((file, _in_floor_file(file)) for file in _listed(folder) if file.name.endswith(_FLOOR_SUFFIX))
        for folder in self.backup_dirs:
            yield from ((file, _in_backup(file)) for file in _listed(folder) if file != self.backup)
        for folder in (*homes, *folders):
            yield from ((path, _in_data(path)) for path in _listed(folder))


def _is_home(folder: Path) -> bool:
    """Return True for a directory that `--dir` has named."""
    return Layout.within(folder).settings in _listed(folder)


def _listed(folder: Path) -> list[Path]:
    with suppress(OSError):
        return list(folder.iterdir())
    return []


def _in_floor_file(file: Path) -> Iterator[int]:
    if file.is_file():
        yield int(file.read_text())


def _in_backup(file: Path) -> Iterator[int]:
    if not file.is_file():
        return
    # A backup has its revision near its end. So the name saves reading a week of them.
    if revision := revision_in_name(file.name):
        yield revision
        return
    with file.open("rb") as opened:
        is_of_coord = opened.read(len(MAGIC)) == MAGIC
        opened.seek(0)
        if is_of_coord:
            yield read_revision(opened.read, str(file))
        elif (bolt := open_bolt(opened, str(file))) is not None:
            yield EtcdView(bolt, 0).last_revision()


def _in_data(data_dir: Path) -> Iterator[int]:
    """The log is not read: the lineage has its floors, and the clock or a jump covers its few writes."""
    disk, path = ReadOnlyDisk(), data_path(data_dir)
    if not (path / STORE_NAME).is_dir():
        return
    with suppress(NodeError):
        lineage = read_lineage(disk, path / LINEAGE_NAME)
        yield max(lineage.revision, lineage.other_revision)
        yield from (max(one.floor, one.first_revision) for one in lineage.replacements)
    with ExitStack() as stack:
        if disk.exists(path / LOCK_NAME):
            stack.callback(disk.lock(path / LOCK_NAME).release)  # the store of a running node cannot be read safely
        engine = ReadOnlyEngine(path / STORE_NAME, disk, map_bytes_allowed(), 0)
        engine.open()
        stack.callback(engine.close)
        yield from (read_meta(row).revision for row in engine.rows(Table.META).values())
