"""Says what is wrong with this member's disk, and logs a write while it hangs (S43)."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from attrs import define

from coord.limits import DISK_STUCK_S
from coord.node.core.context import Part
from coord.node.core.ports import Done, Job, Worker
from coord.node.storage.flusher import Flusher
from coord.node.storage.log_writer import LogWriter


@define
class TimedWorker:
    """A shared worker, as a part sees it that has one job at a time."""

    worker: Worker
    _has_job: bool = False

    @property
    def busy_for_s(self) -> float:
        """The time so far of this part's job, or of the one that it waits for. It is 0 without a job."""
        return self.worker.busy_for_s if self._has_job else 0.0

    @property
    def took_s(self) -> float:
        """See `Worker`."""
        return self.worker.took_s

    def submit(self, job: Job, done: Done) -> None:
        """See `Worker`."""

        def end(error: BaseException | None) -> None:
            self._has_job = False
            done(error)

        self._has_job = True
        self.worker.submit(job, end)

    def close(self) -> bool:
        """See `Worker`."""
        return self.worker.close()


@define(eq=False, repr=False)
class DiskHealth(Part):
    """Only reads from the parts that write."""

    log_writer: Callable[[], LogWriter]
    flusher: Callable[[], Flusher]
    flush_worker: TimedWorker
    prepare_worker: TimedWorker
    directory_worker: Worker
    why_no_snapshot: Callable[[], str]
    """Returns why this member could not take the snapshot that it needs, or an empty string."""
    timeout_s: float
    """A write to the log that takes longer has kept every client waiting beyond its timeout."""
    _committed_when_stuck: float = inf
    """The commit index when the current write of the log was found stuck."""

    def __attrs_post_init__(self) -> None:
        self.schedule.second.add(self.check)

    @property
    def is_log_full(self) -> bool:
        """True while a write to the log waits for space."""
        return self.log_writer().is_write_full

    @property
    def is_log_hung(self) -> bool:
        """True if a write to the log has exceeded the timeout."""
        return self.log_writer().writing_for_s > self.timeout_s

    @property
    def is_log_outrun(self) -> bool:
        """True if other members have committed what this member's log lacks. So their disks do better (S48)."""
        return self.raft.log.committed > self.raft.log.persisted_index

    @property
    def is_stuck_alone(self) -> bool:
        """True if other members have committed while this member's log was stuck. So they do not need this one.

        S54: an earlier commit is no evidence. When all disks stall, some member always lacks the last entry.
        """
        log = self.raft.log
        return log.committed > max(log.persisted_index, self._committed_when_stuck)

    @property
    def sync_s(self) -> float:
        """The slowest sync of the log in the last seconds, also one that has not ended."""
        writer = self.log_writer()
        return max(writer.writing_for_s, writer.slow_syncs.at(self.clock()))

    @property
    def flush_s(self) -> float:
        """The slowest recent flush of the store, also one that has not ended."""
        return max(self.flush_worker.busy_for_s, self.flusher().slow_flushes.at(self.clock()))

    def problem(self) -> str:
        """Return what is wrong, or an empty string."""
        if self.log_writer().is_disk_full or self.flusher().is_disk_full:
            return "its disk is full"
        for what, for_s in self._stuck():
            return f"its disk has not finished a write to the {what} for {for_s:.0f} s"
        return self.why_no_snapshot()

    def check(self) -> None:
        """Log the writes that hang. Call it each second."""
        is_stuck = self.log_writer().writing_for_s >= DISK_STUCK_S
        self._committed_when_stuck = min(self._committed_when_stuck, self.raft.log.committed) if is_stuck else inf
        for what, for_s in self._stuck():
            self.log("node.disk.stuck", file=what, ms=round(for_s * 1000, 1))

    def _stuck(self) -> list[tuple[str, float]]:
        writes = (
            ("log", self.log_writer().writing_for_s),
            ("store", self.flush_worker.busy_for_s),
            ("next segment", self.prepare_worker.busy_for_s),
            ("data directory", self.directory_worker.busy_for_s),
        )
        return [write for write in writes if write[1] >= DISK_STUCK_S]
