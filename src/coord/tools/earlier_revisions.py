"""The revisions that earlier clusters have left on this host, so that a restore or a recovery goes above them (S55).

The clock alone does not suffice: it may have been ahead at an earlier restore, and release 0.6 had another scale.
A restore is needed most when files are damaged. So this reads only names and small files, and passes over what it
cannot read. It opens no store, whose damage could crash LMDB, and no backup, which would lengthen the outage.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from attrs import evolve, frozen

from coord.config import ServeConfig
from coord.config.etcd.data_directory import MEMBER_DATA
from coord.disk import ReadOnlyDisk
from coord.errors import NodeError
from coord.helpers.atomic_file import write_atomically
from coord.store.data_directory import LEFT_NAME, LINEAGE_NAME, read_lineage
from coord.store.member_folder import data_path
from coord.store.offline.policy import Policy
from coord.store.snapshot.backup_files import revision_in_name
from coord.tools.setup.layout import Layout

_FLOOR_SUFFIX: Final = ".coord-floor"
_REVISION_MAX: Final = 2**53
"""No restore leads higher, so such a number in a name or a file is no revision."""


@frozen
class Traces:
    """The places around a data directory, and around the backup from which it is made."""

    data_dir: Path
    backup_dirs: tuple[Path, ...]

    @classmethod
    def around(cls, config: ServeConfig, backup: Path | None = None) -> Traces:
        """Return the places for a node with these settings. `backup` is None for a pipe, and for a recovery."""
        data_dir = Path(config.data_dir).absolute()
        if data_dir.match(str(MEMBER_DATA)):
            data_dir = data_dir.parents[1]  # etcd's runbooks remove `member`
        folders = [backup.absolute().parent] if backup else []
        if config.backup_dir:
            folders.append(Path(config.backup_dir).absolute())
        return cls(data_dir, tuple(dict.fromkeys(folders)))

    def inform(self, policy: Policy) -> Policy:
        """Return a policy that knows the highest revision in these places. This blocks."""
        found = [(0, "")]
        for place, read in self._sources():
            with suppress(OSError, NodeError, ValueError):
                found.append((read(place), str(place)))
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

    def _sources(self) -> Iterator[tuple[Path, Callable[[Path], int]]]:
        home = self.data_dir.parent
        homes = [home]
        folders = [self.data_dir / LEFT_NAME]
        if Layout.within(home).data == self.data_dir:
            folders += [home.parent] * _is_home(home)
            # As after `mv DIR DIR.old`.
            homes += [one for one in _listed(home.parent) if one != home and home.name in one.name and _is_home(one)]
        for folder in (*homes, *self.backup_dirs):
            yield from ((file, _in_floor_file) for file in _listed(folder) if file.name.endswith(_FLOOR_SUFFIX))
        for folder in self.backup_dirs:
            yield from ((file, _in_name) for file in _listed(folder))
        for folder in (*homes, *folders):
            yield from ((path, _in_lineage) for path in _listed(folder))


def _is_home(folder: Path) -> bool:
    """Return True for a directory that `--dir` has named."""
    return Layout.within(folder).settings in _listed(folder)


def _listed(folder: Path) -> list[Path]:
    with suppress(OSError):
        return list(folder.iterdir())
    return []


def _in_floor_file(file: Path) -> int:
    return int(file.read_text()) if file.is_file() else 0


def _in_name(backup: Path) -> int:
    return revision_in_name(backup.name)


def _in_lineage(data_dir: Path) -> int:
    """The lineage has the floors. The clock, or a jump, covers the writes since then."""
    file = data_path(data_dir) / LINEAGE_NAME
    if not file.is_file():
        return 0
    lineage = read_lineage(ReadOnlyDisk(), file)
    floors = (max(one.floor, one.first_revision) for one in lineage.replacements)
    return max(lineage.revision, lineage.other_revision, *floors)
