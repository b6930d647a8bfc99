"""Computes the backoff before a supervisor retries a job that failed in the current period. It does no I/O.

S50: the backoff is derived from the run records in the cluster, not from a local counter. So it also grows if each run
kills its process, or if many supervisors take turns.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from attrs import define

from coord.client.layout.records import FAILED, RunRecord

_PAUSE_S_MAX: Final = 600.0


@define(eq=False)
class Retries:
    """The retry backoff of one job in one supervisor."""

    _fence: int = 0
    _ended_s: float = 0.0
    """The latest time, on this host's clock, at which the run with the token `_fence` can have ended."""

    def due_at_s(self, runs: Sequence[RunRecord], now_s: float) -> float:
        """Return the Unix time from which the job may be retried.

        `runs` are the runs of the current period that have ended, the newest first.
        """
        if len(runs) < 2:
            return 0.0  # the first retry is immediate, so a takeover after a crash or deploy is fast
        last = runs[0]
        if last.fence != self._fence:
            self._fence = last.fence
            # A run that lost its lock has no recorded end, so its backoff starts now.
            self._ended_s = (last.began_ms + last.took_ms) / 1000 if last.status == FAILED else now_s
        self._ended_s = min(self._ended_s, now_s)  # an end in the future, from a wrong clock, must not add delay
        return self._ended_s + min(2.0 ** (len(runs) - 1), _PAUSE_S_MAX)
