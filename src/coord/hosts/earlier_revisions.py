"""Finds the highest revision that earlier clusters on this host reached, so a restore or recovery exceeds it (S55).

Deriving the new revision from the clock is not enough: the clock may have been ahead at an earlier restore, and release
0.6 used a different scale.

A restore is most needed when files are damaged. So this module reads only file names and small files, and skips
whatever it cannot read. It does not open a store, because a damaged one could crash LMDB, nor a backup, because that
would lengthen the outage.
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
from coord.files.atomic_file import write_atomically
from coord.hosts.setup.layout import Layout
from coord.store.data_directory import LEFT_NAME, LINEAGE_NAME, read_lineage
from coord.store.member_folder import data_path
from coord.store.offline.policy import Policy
from coord.store.snapshot.backup_files import revision_in_name

_FLOOR_SUFFIX: Final = ".coord-floor"
_REVISION_MAX: Final = 2**53
"""A restore never raises the revision above this, so a number this high in a name or a file is ignored."""


@frozen
class Traces:
    """The directories to search for revisions of earlier clusters: around the data directory and the backups."""

    data_dir: Path
    backup_dirs: tuple[Path, ...]

    @classmethod
    def around(cls, config: ServeConfig, backup: Path | None = None) -> Traces:
        """Return the directories to search for a node with this configuration.

        `backup` is the file being restored. It is None if the backup comes from a pipe, and for a recovery.
        """
        data_dir = Path(config.data_dir).absolute()
        if data_dir.match(str(MEMBER_DATA)):
            # `coord etcd` keeps its data in `DIR/member/coord`. Use `DIR` itself, because etcd's recovery instructions
            # delete `member`, along with anything recorded inside it.
            data_dir = data_dir.parents[1]
        folders = [backup.absolute().parent] if backup else []
        if config.backup_dir:
            folders.append(Path(config.backup_dir).absolute())
        return cls(data_dir, tuple(dict.fromkeys(folders)))

    def inform(self, policy: Policy) -> Policy:
        """Find the highest revision that an earlier cluster left on this host, and return `policy` with it filled in.

        `policy` has the settings of a restore or recovery, which choose the new cluster's first revision. The path at
        which the revision was found is filled in too. Blocks on I/O.
        """
        found = [(0, "")]
        for place, read in self._sources():
            with suppress(OSError, NodeError, ValueError):
                found.append((read(place), str(place)))
        revision, where = max(one for one in found if one[0] < _REVISION_MAX)
        return evolve(policy, found=revision, found_in=where)

    def remember(self, floor: int) -> list[str]:
        """Record the new starting revision `floor` outside the data directory, so that it survives that one's deletion.

        Returns a warning for the operator if it could not be written anywhere.
        """
        for folder in self._floor_folders():
            with suppress(OSError):
                write_atomically(folder / f".{self.data_dir.name}{_FLOOR_SUFFIX}", f"{floor}\n", 0o644)
                return []
        return [
            f"Warning: could not record the new starting revision in {self.data_dir.parent}, so a later restore could "
            "reuse revisions. Before restoring again, move the data directory aside within that directory instead of "
            "deleting it, or check that the clock is correct."
        ]

    def _floor_folders(self) -> tuple[Path, ...]:
        """Return the directories in which to try saving the revision, in order.

        The backup directories are fallbacks, because the parent of a mounted data directory is often not writable.
        """
        return self.data_dir.parent, *self.backup_dirs

    def _sources(self) -> Iterator[tuple[Path, Callable[[Path], int]]]:
        home = self.data_dir.parent
        homes = [home]
        folders = [self.data_dir / LEFT_NAME]
        if Layout.within(home).data == self.data_dir:
            if _is_home(home):
                folders.append(home.parent)
            # Also search renamed copies of the node's directory, such as the result of `mv DIR DIR.old`.
            homes += [one for one in _listed(home.parent) if one != home and home.name in one.name and _is_home(one)]
        for folder in (*homes, *self.backup_dirs):
            yield from ((file, _in_floor_file) for file in _listed(folder) if file.name.endswith(_FLOOR_SUFFIX))
        for folder in self.backup_dirs:
            yield from ((file, _in_name) for file in _listed(folder))
        for folder in (*homes, *folders):
            yield from ((path, _in_lineage) for path in _listed(folder))


def _is_home(folder: Path) -> bool:
    """Return True if `folder` is a node's directory as given to `--dir`, which is recognized by its settings file."""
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
    """Return the highest revision in a data directory's lineage file, which records restores and recoveries, or 0.

    Writes made since then are not in that file. The new revision gets past them through the clock or a fixed jump.
    """
    file = data_path(data_dir) / LINEAGE_NAME
    if not file.is_file():
        return 0
    lineage = read_lineage(ReadOnlyDisk(), file)
    floors = (max(one.floor, one.first_revision) for one in lineage.replacements)
    return max(lineage.revision, lineage.other_revision, *floors)
