"""The repacker gives back the space that removed data has left in the store's pages (S46).

Each member does this for itself, in steps between its flushes. No replicated state changes.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from coord.errors import DiskFullError
from coord.limits import (
    COMPACTION_PAUSE_S_MAX,
    REPACK_INTERVAL_S,
    REPACK_RATIO,
    REPACK_RATIO_NEAR_QUOTA,
    REPACK_RETRY_S,
    REPACK_SHARE,
)
from coord.node.core.context import Part
from coord.node.core.ports import Defragmentation
from coord.node.storage.compactor import Compactor
from coord.node.storage.flusher import Flusher
from coord.node.storage.quota import QuotaMonitor
from coord.store.port import ReplaceJobPort

_RETRY_FACTOR = 20
"""A failed repack is retried after this many times its duration, or after `REPACK_RETRY_S` if that is longer."""


@define(eq=False, repr=False)
class Repacker(Part):
    """Decides when the store is repacked, and how fast."""

    flusher: Flusher
    compactor: Compactor
    quota: QuotaMonitor
    wake_after: Callable[[float], None]
    _job: ReplaceJobPort | None = None
    _asked: Defragmentation | None = None
    """The pending defragmentation request. All callers that ask before the next repack starts share this one object."""
    _serving: Defragmentation | None = None
    _is_working: bool = False
    _started: float = 0.0
    _resumes_at: float = 0.0
    """The repacker is paused until this time, unless a defragmentation was requested or the store is nearly full."""
    _retry_at: float = 0.0

    @property
    def is_idle(self) -> bool:
        """True if no repack is running or due, so that no space is about to be freed."""
        return self._job is None and not self._is_due()

    def defragment(self) -> Defragmentation:
        """Request a repack even if the store is not sparse, because it shrinks the file. Return a handle to wait on."""
        self._asked = self._asked or Defragmentation()
        self.wake_after(0)
        return self._asked

    def turn(self) -> bool:
        """Have the flusher run the next step of a repack between two flushes, if a step is due."""
        if self._is_working or self.is_idle or (self.clock() < self._resumes_at and not self._is_urgent()):
            return False
        if self._job is None:
            if self._asked is None and not self.compactor.is_idle:
                return False
            self._serving, self._asked, self._started = self._asked, None, self.clock()
            ratio = REPACK_RATIO_NEAR_QUOTA if self.quota.is_nearly_full() else REPACK_RATIO
            self._job = self.store.repack_job(ratio if self._serving is None else 0)
        job = self._job
        began = self.clock()
        self._is_working = True
        self.flusher.run_between(job.run, lambda error: self._on_step(job, error, self.clock() - began))
        return False

    def _is_due(self) -> bool:
        return self._asked is not None or (self.store.may_be_sparse and self.clock() >= self._retry_at)

    def _is_urgent(self) -> bool:
        return self._asked is not None or self._serving is not None or self.quota.is_nearly_full()

    def _on_step(self, job: ReplaceJobPort, error: DiskFullError | None, took_s: float) -> None:
        self._is_working = False
        if error is not None:
            self._retry_at = self.clock() + max(REPACK_RETRY_S, _RETRY_FACTOR * (self.clock() - self._started))
            self.log("store.repack.failed", error=error)
            self._end(str(error))
        elif job.is_done:
            self._end("")
        elif job.switch():
            before = self.quota.in_use_bytes
            # Report the new size immediately, so that the leader knows about the freed space before an operator disarms
            # the NOSPACE alarm.
            self.quota.check()
            took_ms = round((self.clock() - self._started) * 1000, 1)
            self.log("store.repack.finished", before_bytes=before, in_use_bytes=self.quota.in_use_bytes, ms=took_ms)
        elif self.compactor.is_node_busy and not self._is_urgent():
            pause_s = min(took_s * (1 / REPACK_SHARE - 1), COMPACTION_PAUSE_S_MAX)
            self._resumes_at = self.clock() + pause_s
            self.wake_after(pause_s)

    def _end(self, failure: str) -> None:
        if self._serving is not None:
            self._serving.failure = failure
            self._serving.done.set()
        self._job = self._serving = None
        self._resumes_at = self.clock() + REPACK_INTERVAL_S
