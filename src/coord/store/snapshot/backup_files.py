"""Scheduled backups, which are files in a directory that the operator chooses, and that may hold other files too."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from attrs import define, evolve, frozen

from coord.disk import Disk, remove_if_there
from coord.errors import DamageError, DiskError, NodeError
from coord.mvcc.backend import Table
from coord.mvcc.revisions.restore import Meta, read_meta
from coord.store.engine import Engine
from coord.store.layout import CHECKSUM_BYTES
from coord.store.snapshot.file import PART_SUFFIX, SUFFIX, Pause, read_snapshot, write_snapshot

_TIME: Final = "%Y%m%dT%H%M%SZ"
_PLAIN_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
_CLUSTER: Final = re.compile(r"coord-([0-9a-f]{16})-")
_REVISION: Final = re.compile(rf"{_CLUSTER.pattern}(?:.+-)?\d{{8}}T\d{{6}}Z-(\d+){re.escape(SUFFIX)}")


@frozen(order=True)
class Backup:
    """A finished backup file. Backups sort by revision, because a clock can be wrong. `made_at` is a Unix time."""

    revision: int
    made_at: int
    name: str


@frozen
class Series:
    """All scheduled backups that one member has made of one cluster.

    They are recognized by their file names, and other files are never touched. The names include the cluster id, which
    changes at a restore, so backups from before a restore are never deleted.
    """

    directory: Path
    member: int
    member_name: str
    cluster_id: int

    @property
    def _owner(self) -> str:
        name = self.member_name if _PLAIN_NAME.fullmatch(self.member_name) else f"{self.member:x}"
        return f"coord-{self.cluster_id:016x}-{name}"

    @property
    def part(self) -> Path:
        """The path of the temporary file to which a backup is written before it gets its final name."""
        return self.directory / f".{self._owner}{PART_SUFFIX}"

    def backup(self, revision: int, made_at: int) -> Backup:
        """Return the `Backup`, with its file name, for a backup of `revision` made at the time `made_at`."""
        time = datetime.fromtimestamp(made_at, UTC).strftime(_TIME)
        return Backup(revision, made_at, f"{self._owner}-{time}-{revision}{SUFFIX}")

    def among(self, names: Sequence[str]) -> list[Backup]:
        """Return the backups of this series among the file names `names`, the oldest first."""
        pattern = re.compile(rf"{re.escape(self._owner)}-(\d{{8}}T\d{{6}}Z)-(\d+){re.escape(SUFFIX)}")
        found = []
        for name in names:
            if match := pattern.fullmatch(name):
                try:
                    made_at = datetime.strptime(match[1], _TIME).replace(tzinfo=UTC)
                except ValueError:
                    continue  # the date is invalid, so coord did not write this file
                found.append(Backup(int(match[2]), int(made_at.timestamp()), name))
        return sorted(found)


@define
class _MetaReader:
    """A consumer of a snapshot's pairs that keeps only the state machine's `Meta` row, which has the revision."""

    meta: Meta | None = None

    def put(self, name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Take a batch of a snapshot's pairs, and keep only the state machine's metadata, which has the revision."""
        if name == Table.META:
            self.meta = read_meta(values[0][CHECKSUM_BYTES:])


@define
class BackupJob:
    """Writes a backup, verifies it by reading it back, and renames it to its final name.

    It then removes the oldest backups, so that at most `keep` remain. The callback `step` is called between chunks.
    """

    engine: Engine
    disk: Disk
    series: Series
    made_at: int
    keep: int
    pause: Pause
    step: Callable[[], None]
    backup: Backup | None = None
    size_bytes: int = 0
    kept_too_many: NodeError | None = None
    """The error that prevented the removal of old backups, if any. The new backup succeeded all the same."""

    def run(self) -> None:
        """Write and verify the backup, and then remove old backups. Raises `NodeError`.

        If writing or verifying fails, no new file gets a backup's name, and no old backup is removed.
        """
        disk = self.disk
        series = self.series
        check_directory(disk, series.directory)
        remove_if_there(disk, series.part)
        with self.engine.view() as view:
            head = write_snapshot(disk, series.part, view, self._between_chunks, is_backup=True)
        reader = _MetaReader()
        try:
            if read_snapshot(disk, series.part, reader, self._between_chunks) != head or reader.meta is None:
                raise DamageError(f"{series.part} failed verification after it was written: check its disk")
        except BaseException:
            disk.remove(series.part)
            raise
        backup = series.backup(reader.meta.revision, self.made_at)
        disk.rename(series.part, series.directory / backup.name)
        disk.sync_directory(series.directory)
        self.backup = backup
        self.size_bytes = head.size_bytes
        try:
            self._remove_old(backup)
        except DiskError as error:
            self.kept_too_many = error

    def _between_chunks(self) -> None:
        self.step()
        self.pause()

    def _remove_old(self, newest: Backup) -> None:
        others = [one for one in self.series.among(self.disk.list(self.series.directory)) if one != newest]
        for backup in others[: max(0, len(others) + 1 - self.keep)]:
            self.disk.remove(self.series.directory / backup.name)


def revision_in_name(name: str) -> int:
    """Return the revision in the name of a backup file that a node or `coord snapshot save` named, and otherwise 0."""
    return int(match[2]) if (match := _REVISION.fullmatch(name)) else 0


def check_directory(disk: Disk, directory: Path) -> None:
    """Raise `DiskError` if the backup directory is missing.

    It is deliberately not created. If a volume is not mounted there, backups would fill the disk underneath.
    """
    if not disk.exists(directory):
        raise DiskError(f"{directory} does not exist: mount or create it, and let this node's user write there")


def find_last(disk: Disk, series: Series) -> Backup | None:
    """Return the member's newest backup, or None. Raises `DiskError`."""
    check_directory(disk, series.directory)
    found = series.among(disk.list(series.directory))
    return found[-1] if found else None


def find_last_of_any_cluster(disk: Disk, series: Series) -> Backup | None:
    """Return the member's newest backup, whatever cluster it is of. Raises `DiskError`."""
    check_directory(disk, series.directory)
    names = disk.list(series.directory)
    clusters = {int(match[1], 16) for name in names if (match := _CLUSTER.match(name))}
    return max((one for cluster in clusters for one in evolve(series, cluster_id=cluster).among(names)), default=None)
