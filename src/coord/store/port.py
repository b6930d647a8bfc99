"""The interface between the node and its store, real or simulated.

The event loop calls the methods, and they do not block, except `close` and `measure_disk`, which a worker thread calls
while the node serves. Other blocking work is a *job*: the event loop creates it, a worker thread calls `run()`, and the
event loop then hands the finished job back to the store. Flushes and syncs run one at a time on one worker. Another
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
    """The largest size that the store can reach, however much free space its disk has."""
    free_disk_bytes: int
    """How much can still be written without using the space reserved for deletes (S16). It includes the free pages in
    the store's file. At 0 or less, the disk counts as full."""


class JobPort(Protocol):
    """Blocking work for a worker."""

    def run(self) -> None:
        """Do the blocking work, on a worker thread.

        After a `DiskFullError`, the job can be run again. In a flush or a sync, any other `DiskError` or a
        `DamageError` is fatal to the process. A snapshot file that turns out to be damaged is only discarded.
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
    """A job that replaces the store's file, for a repack or an installed snapshot.

    Each call of `run` does one step, on the worker that also flushes. A `DiskFullError` ends the job.
    """

    @property
    def is_done(self) -> bool:
        """True after the last step."""

    def switch(self) -> bool:
        """Make the store use its replacement file if the job's latest step has finished it. Return True if so.

        Call this after each step, before the next flush or sync.
        """


class SnapshotJobPort(JobPort, Protocol):
    """Writes a snapshot file. Index, term and path are known after `run`."""

    @property
    def index(self) -> int:
        """The index of the last entry in the snapshot, as read from it (S6)."""

    @property
    def term(self) -> int:
        """The term of the last entry in the snapshot."""

    @property
    def path(self) -> Path:
        """The path of the finished snapshot file."""


class StorePort(Backend, Protocol):
    """A `Backend` that keeps its data on disk."""

    @property
    def applied_index(self) -> int:
        """The index of the last log entry whose changes the storage engine has committed.

        These changes survive a crash of the process, but not necessarily a power loss.
        """

    @property
    def applied_term(self) -> int:
        """The term of the log entry at `applied_index`."""

    @property
    def synced_index(self) -> int:
        """The last log index that is safe in the store against a power loss.

        The log entries up to this index may be deleted (S4).
        """

    @property
    def overlay_bytes(self) -> int:
        """The size of the changes that wait to be flushed. If it is too large, no more entries are applied."""

    @property
    def file_lookups(self) -> int:
        """The number of reads that had to look up records in the store's file.

        Scans do not count, because they read each page only once, and so gain nothing from pages that stay mapped.
        """

    @property
    def must_spill(self) -> bool:
        """True if the key versions that a half-applied log entry has written so far take too much memory (S39).

        Applying must then wait until a `spill_job` has written them to disk.
        """

    @property
    def is_empty(self) -> bool:
        """True if no entry was ever applied to this store."""

    def seal(self, index: int, term: int) -> None:
        """Record that all writes so far are the complete result of applying the log up to the entry `(index, term)`."""

    def flush_job(self, durable_index: int) -> FlushJobPort | None:
        """Return a job that writes the changes of completely applied log entries up to `durable_index` to disk (S3).

        Return None if there are no such changes. `seal` marks an entry as completely applied. The state machine must
        have written its table rows first (`flush_rows`). Rows and removals that were written after the last `seal`
        count as part of that seal. Only one flush job exists at a time. If it raised `DiskFullError`, run the same job
        again.
        """

    def spill_job(self) -> FlushJobPort | None:
        """If `must_spill`, return a flush job that also writes the records of the half-applied entry, but not its rows.

        That entry must already be durable in the log (S3). The applied index on disk stays before the entry. So until
        the next ordinary flush, the store cannot be snapshotted, and a restart does not see these records (S6).
        """

    def flushed(self, job: FlushJobPort) -> None:
        """Report that a flush job has finished.

        Only now is the flushed data dropped from the in-memory overlay (S7).
        """

    def sync_job(self) -> SyncJobPort:
        """Return a job that makes all commits before its `run` safe against a power loss."""

    def synced(self, job: SyncJobPort) -> None:
        """Report that a sync job has finished, which raises `synced_index`."""

    @property
    def may_be_sparse(self) -> bool:
        """True if so much data was removed that a `repack_job` should check whether the file can be shrunk."""

    def repack_job(self, ratio: float) -> ReplaceJobPort:
        """Return a job that packs the store's file if it uses at least `ratio` times the space that it needs.

        Only one such job may exist at a time.
        """

    def snapshot_job(self, directory: Path, *, is_backup: bool = False) -> SnapshotJobPort:
        """Return a job that writes a snapshot file into `directory`.

        The file has the data that is committed when the job runs (S6). With `is_backup`, it omits the key that signs
        auth tokens.
        """

    def export_job(self, directory: Path, translate: Translate) -> SnapshotJobPort:
        """Return a job that exports the committed data into `directory`, in another product's format, such as etcd's.

        `translate` does the conversion. The file has the data that is committed when the job runs.
        """

    def backup_job(self, series: Series, made_at: int, keep: int, step: Callable[[], None]) -> BackupJob:
        """Return a job that writes a scheduled backup, and keeps only the newest `keep` of the `series`."""

    def backup_stream(self) -> BackupStream:
        """Return a backup of the committed data that is produced fragment by fragment, for streaming to a client."""

    def install_job(self, path: Path, index: int, term: int) -> JobPort | None:
        """Return a job that verifies a snapshot file, and builds a synced store from it beside the live store.

        Return None if the snapshot is to be ignored, because it is not newer than what is already applied (S6). After
        `run`, the caller writes the snapshot record to the log, and then runs a `switch_job`.
        """

    def switch_job(self) -> ReplaceJobPort:
        """Return the two-step job that replaces the live store with the store that an `install_job` has built.

        No flush job may be pending. The job's `switch` drops all unflushed changes along with the old store, so the
        state machine must be loaded again.
        """

    def measure_disk(self) -> None:
        """Query the file system's free space, and cache it. Any thread may call this.

        From then on, `space` uses the cached value instead of asking the file system.
        """

    def space(self) -> Space:
        """Return the disk space of the store."""

    def end_jobs(self) -> None:
        """Make jobs that write or install snapshots fail promptly, for a shutdown.

        Flushes and syncs are not affected.
        """

    def close(self) -> None:
        """Close the files. Unflushed changes are dropped, because the log still has them. No job may be running."""
