"""When a supervisor may try a period again. Pure.

S50: the stored runs decide. So the pause also grows if each run kills its process, or many supervisors take turns.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from attrs import define

from coord.client.layout.records import FAILED, RunRecord

_PAUSE_S_MAX: Final = 600.0


@define(eq=False)
class Retries:
    """Of one job in one supervisor."""

    _fence: int = 0
    _ended_s: float = 0.0
    """When the run with that fence had ended at the latest, by this host's clock."""

    def due_at_s(self, runs: Sequence[RunRecord], now_s: float) -> float:
        """Return when the next run may begin. `runs` are the ended ones of the period, the newest first."""
        if len(runs) < 2:
            return 0.0  # a takeover after one crash or deploy is prompt
        last = runs[0]
        if last.fence != self._fence:
            self._fence = last.fence
            # A lost run has stored no end, so its pause counts from now.
            self._ended_s = (last.began_ms + last.took_ms) / 1000 if last.status == FAILED else now_s
        self._ended_s = min(self._ended_s, now_s)  # a wrong clock must not add to the pause
        return self._ended_s + min(2.0 ** (len(runs) - 1), _PAUSE_S_MAX)
