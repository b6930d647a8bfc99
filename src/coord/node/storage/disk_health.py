"""Reports what is wrong with this member's disk, and logs writes while they are still hanging (S43)."""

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
    """A wrapper around a shared worker thread that reports it as busy only while this wrapper's own job is pending.

    Its user must have at most one job submitted at a time.
    """

    worker: Worker
    _has_job: bool = False

    @property
    def busy_for_s(self) -> float:
        """How long the current write of this wrapper's job, or of the job ahead of it, has taken. 0 without a job."""
        return self.worker.busy_for_s if self._has_job else 0.0

    @property
    def took_s(self) -> float:
        """How long the job that has just finished ran. This is valid only inside that job's `done` callback."""
        return self.worker.took_s

    def submit(self, job: Job, done: Done) -> None:
        """Run `job` on the worker thread, then call `done` on the event loop with the job's exception or None."""

        def end(error: BaseException | None) -> None:
            self._has_job = False
            done(error)

        self._has_job = True
        self.worker.submit(job, end)

    def close(self) -> bool:
        """Finish the submitted jobs and stop the worker. Return False if a job hangs."""
        return self.worker.close()


@define(eq=False, repr=False)
class DiskHealth(Part):
    """Judges the health of the disk by observing the log writer, the flusher and their threads. It writes nothing."""

    log_writer: Callable[[], LogWriter]
    flusher: Callable[[], Flusher]
    flush_worker: TimedWorker
    prepare_worker: TimedWorker
    directory_worker: Worker
    why_no_snapshot: Callable[[], str]
    """Returns why this member could not receive the snapshot that it needs from the leader, or an empty string."""
    timeout_s: float
    """A write to the log that takes longer than this counts as hung, because every client waiting for it has timed
    out."""
    _committed_when_stuck: float = inf
    """The commit index at the time when the current log write was first found to be stuck. Infinite while none is
    stuck."""

    def __attrs_post_init__(self) -> None:
        self.schedule.second.add(self.check)

    @property
    def is_log_full(self) -> bool:
        """True while a write to the log waits for space."""
        return self.log_writer().is_write_full

    @property
    def is_log_hung(self) -> bool:
        """True if the current write to the Raft log has been running for longer than `timeout_s`."""
        return self.log_writer().writing_for_s > self.timeout_s

    @property
    def is_log_outrun(self) -> bool:
        """True if the cluster has committed entries that this member has not yet written to its own log.

        This shows that the other members' disks are faster (S48).
        """
        return self.raft.log.committed > self.raft.log.persisted_index

    @property
    def is_stuck_alone(self) -> bool:
        """True if the cluster has committed further entries since this member's log got stuck.

        This shows that the others can do without this member. S54: a commit from before the stall proves nothing,
        because when all disks stall together, some member always lacks the last committed entry.
        """
        log = self.raft.log
        return log.committed > max(log.persisted_index, self._committed_when_stuck)

    @property
    def sync_s(self) -> float:
        """The longest duration among the recent slow log syncs and the one that is still running, or 0 if none."""
        writer = self.log_writer()
        return max(writer.writing_for_s, writer.slow_syncs.at(self.clock()))

    @property
    def flush_s(self) -> float:
        """The longest duration among the store's recent slow flushes and the running one, or 0 if none."""
        return max(self.flush_worker.busy_for_s, self.flusher().slow_flushes.at(self.clock()))

    def problem(self) -> str:
        """Return a description of what is wrong with this member's disk, or an empty string if nothing is."""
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
