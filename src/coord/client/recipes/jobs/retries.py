"""Computes the backoff before a supervisor retries a job that failed in the current period. It does no I/O.

S50: the backoff is derived from the run records in the cluster, not from a local counter. So it also grows if each run
kills its process, or if many supervisors take turns.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from attrs import define

from coord.client.work_keys.records import FAILED, RunRecord

_PAUSE_S_MAX: Final = 600.0


@define(eq=False)
class Retries:
    """The retry backoff of one job in one supervisor."""

    _fence: int = 0
    _ended_s: float = 0.0
    """The latest time, on this host's clock, at which the job's last unsuccessful run can have ended. The backoff
    counts from this time. `_fence` is that run's fencing token, which identifies it."""

    def due_at_s(self, runs: Sequence[RunRecord], now_s: float) -> float:
        """Return the Unix time from which the job may be retried.

        `runs` are the runs of the current period that have ended, the newest first.
        """
        if len(runs) < 2:
            # The first retry of a failed job has no backoff, so that a takeover after a crash or a deploy is fast.
            return 0.0
        last = runs[0]
        if last.fence != self._fence:
            self._fence = last.fence
            # A run that lost its lock has no recorded end, so its backoff starts now.
            self._ended_s = (last.began_ms + last.took_ms) / 1000 if last.status == FAILED else now_s
        # A wrong clock may have recorded the end of the failed run in the future. Cap it at the current time, so that
        # it does not lengthen the backoff.
        self._ended_s = min(self._ended_s, now_s)
        return self._ended_s + min(2.0 ** (len(runs) - 1), _PAUSE_S_MAX)
