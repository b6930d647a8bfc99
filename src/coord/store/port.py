"""The interface between the node and its store, real or simulated.

The event loop calls all methods, and they do not block, except `switch` and `close`. Blocking work is a *job*: the loop
makes it, a worker calls `run()`, and the loop takes it back. Flushes and syncs run one at a time on one worker. Another
worker may write a snapshot meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from attrs import frozen

from coord.mvcc.backend import Backend
from coord.store.snapshot.backup_files import BackupJob, Series
from coord.store.snapshot.backup_stream import BackupStream
from coord.store.snapshot.jobs import Translate

REVISION_MAX = 2**63 - 1


@frozen
class Space:
    """The disk space of the store, in bytes."""

    size_bytes: int
    """The size of the file, including free pages."""
    in_use_bytes: int
    """The size of the pages with data. The quota limits this."""
    limit_bytes: int
    """The largest possible size of the store, on any disk."""
    free_disk_bytes: int
    """What can still be written without the reserve (S16), including free pages of the file. The disk is full at 0 or
    less."""


class JobPort(Protocol):
    """Blocking work for a worker."""

    def run(self) -> None:
        """Do the work.

        After a `DiskFullError`, it can run again. After a `DiskError` or `DamageError`, the process ends.
        """


class FlushJobPort(JobPort, Protocol):
    """Writes applied changes to the disk."""

    @property
    def index(self) -> int:
        """The applied index that is on disk after this job."""


class SyncJobPort(JobPort, Protocol):
    """Makes committed data safe against a power loss."""

    @property
    def index(self) -> int:
        """After `run`: the applied index that a power loss cannot undo."""


class ReplaceJobPort(JobPort, Protocol):
    """Replaces the store's file. Each `run` is one step, on the worker that flushes. A `DiskFullError` ends the job."""

    @property
    def is_done(self) -> bool:
        """True after the last step."""

    def switch(self) -> bool:
        """Call this after each step, before the next flush or sync. Return True if the store has been replaced."""


class SnapshotJobPort(JobPort, Protocol):
    """Writes a snapshot file. Index, term and path are known after `run`."""

    @property
    def index(self) -> int:
        """The index of the last entry in the snapshot, as read from it (S6)."""

    @property
    def term(self) -> int:
        """The term of that entry."""

    @property
    def path(self) -> Path:
        """The finished file."""


class StorePort(Backend, Protocol):
    """A `Backend` that keeps its data on disk."""

    @property
    def applied_index(self) -> int:
        """The index of the last entry whose changes are committed.

        They survive the end of the process, but not yet a power loss.
        """

    @property
    def applied_term(self) -> int:
        """The term of that entry."""

    @property
    def synced_index(self) -> int:
        """The index up to which the log may be released (S4)."""

    @property
    def overlay_bytes(self) -> int:
        """The size of the changes that wait to be flushed. If it is too large, no more entries are applied."""

    @property
    def file_lookups(self) -> int:
        """How often records were looked up in the file. Scans do not count, because they read each page only once."""

    @property
    def must_spill(self) -> bool:
        """True if a half-applied entry must wait for a `spill_job`, because its records take too much memory (S39)."""

    @property
    def is_empty(self) -> bool:
        """True if no entry was ever applied to this store."""

    def seal(self, index: int, term: int) -> None:
        """Mark everything written so far as the result of the entries up to `index`, of `term`."""

    def flush_job(self, durable_index: int) -> FlushJobPort | None:
        """Return a job that flushes what was sealed at or below `durable_index`, or None if there is nothing (S3).

        The state machine must have written its rows before (`flush_rows`). Rows and removals since the last seal count
        as part of it. Only one flush job exists at a time. If it raised `DiskFullError`, run the same job again.
        """

    def spill_job(self) -> FlushJobPort | None:
        """If `must_spill`, return a flush job that also writes the records of the half-applied entry, without its rows.

        The log must have made that entry durable (S3). The applied index stays before it. So until the next flush, the
        store gives no snapshot, and a restart does not find these records (S6).
        """

    def flushed(self, job: FlushJobPort) -> None:
        """Take back a finished flush job. Only then does the overlay drop the data (S7)."""

    def sync_job(self) -> SyncJobPort:
        """Return a job that makes all commits before its `run` safe against a power loss."""

    def synced(self, job: SyncJobPort) -> None:
        """Take back a finished sync job. `synced_index` rises."""

    @property
    def may_be_sparse(self) -> bool:
        """True if a `repack_job` should run."""

    def repack_job(self, ratio: float) -> ReplaceJobPort:
        """Return a job that repacks the store if it uses `ratio` times the space that it needs. Only one may exist."""

    def snapshot_job(self, directory: Path, *, is_backup: bool = False) -> SnapshotJobPort:
        """Return a job that writes a snapshot of the data that is committed when it runs into `directory` (S6).

        A backup lacks the key that signs auth tokens.
        """

    def export_job(self, directory: Path, translate: Translate) -> SnapshotJobPort:
        """Return a job that writes the data that is committed when it runs for another product into `directory`."""

    def backup_job(self, series: Series, made_at: int, keep: int, step: Callable[[], None]) -> BackupJob:
        """Return a job that adds a backup of the committed data to a series."""

    def backup_stream(self) -> BackupStream:
        """Return a backup of the committed data that is made in fragments."""

    def install_job(self, path: Path, index: int, term: int) -> JobPort | None:
        """Return a job that checks a snapshot file and builds a synced store from it, beside this one.

        None means that the snapshot is ignored, because it is not newer than the last seal (S6). After `run`, the
        caller writes the snapshot record of the log, and then runs a `switch_job`.
        """

    def switch_job(self) -> ReplaceJobPort:
        """Return the job that replaces this store by the installed one, in two steps. No flush job may exist.

        Its `switch` drops the overlay with the old store, and the state machine must be loaded again.
        """

    def measure_disk(self) -> None:
        """Ask the file system for its free space, on any thread. From then on, `space` uses the last answer."""

    def space(self) -> Space:
        """Return the disk space of the store."""

    def end_jobs(self) -> None:
        """Let jobs that write or install snapshots fail soon, because the node ends. Flushes and syncs go on."""

    def close(self) -> None:
        """Close the files. The log still has what was not flushed. No job may be running."""
