"""Says what is wrong with this member's disk, and logs a write while it hangs (S43)."""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from coord.limits import DISK_STUCK_S
from coord.node.context import Part
from coord.node.ports import Done, Job, Log, Worker
from coord.node.storage.flusher import Flusher
from coord.node.storage.log_writer import LogWriter


def log_stuck_disk(log: Log, what: str, for_s: float) -> None:
    """Log a write that has not ended."""
    log("node.disk.stuck", file=what, ms=round(for_s * 1000, 1))


@define
class TimedWorker:
    """A worker for a part that has one job at a time. It knows how long that has taken."""

    worker: Worker
    clock: Callable[[], float]
    _began: float | None = None

    @property
    def busy_for_s(self) -> float:
        """The time of the current job so far, or 0."""
        return 0.0 if self._began is None else self.clock() - self._began

    @property
    def is_quick(self) -> bool:
        """See `Worker`."""
        return self.worker.is_quick

    def submit(self, job: Job, done: Done, *, is_short: bool = False) -> None:
        """See `Worker`."""

        def end(error: BaseException | None) -> None:
            self._began = None
            done(error)

        self._began = self.clock()
        self.worker.submit(job, end, is_short=is_short)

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
    why_no_snapshot: Callable[[], str]
    """Returns why this member could not take the snapshot that it needs, or an empty string."""
    timeout_s: float
    """A write to the log that takes longer has kept every client waiting beyond its timeout."""

    def __attrs_post_init__(self) -> None:
        self.schedule.second.add(self.check)

    @property
    def is_log_full(self) -> bool:
        """True while a write to the log waits for space."""
        return self.log_writer().is_write_full

    @property
    def is_log_hung(self) -> bool:
        """True if a write to the log has exceeded the timeout."""
        return self.log_writer().writing_for_s(self.clock()) > self.timeout_s

    def blocked_for_s(self, *, is_behind: bool) -> float:
        """Return for how long the disk has held up writes. A flush does so only once apply waits for it."""
        now = self.clock()
        return max(self.log_writer().writing_for_s(now), self.flush_worker.busy_for_s if is_behind else 0.0)

    def problem(self) -> str:
        """Return what is wrong, or an empty string."""
        if self.log_writer().is_disk_full or self.flusher().is_disk_full:
            return "its disk is full"
        for what, for_s in self._stuck():
            return f"its disk has not finished a write to the {what} for {for_s:.0f} s"
        return self.why_no_snapshot()

    def check(self) -> None:
        """Log the writes that hang. Call it each second."""
        for what, for_s in self._stuck():
            log_stuck_disk(self.log, what, for_s)

    def _stuck(self) -> list[tuple[str, float]]:
        writes = (
            ("log", self.log_writer().writing_for_s(self.clock())),
            ("store", self.flush_worker.busy_for_s),
            ("next segment", self.prepare_worker.busy_for_s),
        )
        return [write for write in writes if write[1] >= DISK_STUCK_S]
