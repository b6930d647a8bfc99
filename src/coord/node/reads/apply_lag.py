"""Measures how long this member has lagged in applying the index that a ReadIndex round confirmed (S43). Pure."""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from attrs import define, field


class LogProgress(NamedTuple):
    """A member's progress through the log. `slices` increases with each applied slice of a large entry."""

    committed: int
    applied: int
    slices: int
    is_leader: bool


@define
class ApplyLag:
    """Measures how long the oldest confirmed ReadIndex has been waiting to be applied, exactly up to `lag_s_max`.

    The clock stops in two cases, as long as there is progress at least every `pause_s_max`. The first is a large entry:
    all members apply it at the same time, so none would be left to serve. The second is a leader that is applying
    entries: an overloaded leader limits its own backlog, and must stay available for the other members' clients.
    """

    pause_s_max: float
    lag_s_max: float
    confirmed_index: int = 0
    progress: LogProgress = field(factory=lambda: LogProgress(0, 0, 0, is_leader=False))
    _counted_s: float = 0.0
    _excused_s: float = 0.0
    _unapplied: deque[tuple[int, float]] = field(factory=deque)
    """The confirmed indexes that are not applied yet, each with the value of `_counted_s` when it was recorded."""

    @property
    def lag_s(self) -> float:
        """How long the oldest unapplied confirmed index had been waiting at the last tick, or 0 if there is none."""
        return self._counted_s - self._unapplied[0][1] if self._unapplied else 0.0

    def tick(self, passed_s: float, progress: LogProgress) -> None:
        """Update the lag, given the time since the last tick and the member's current progress."""
        before, self.progress, unapplied = self.progress, progress, self._unapplied
        if progress.applied != before.applied:
            self._excused_s = self.pause_s_max if progress.is_leader else 0.0
        elif progress.slices != before.slices:
            self._excused_s = self.pause_s_max
        if self._excused_s > 0:
            self._excused_s -= passed_s
        else:
            self._counted_s += passed_s
        if not unapplied or (self.confirmed_index > unapplied[-1][0] and self._counted_s > unapplied[-1][1]):
            unapplied.append((self.confirmed_index, self._counted_s))
        while unapplied and unapplied[0][0] <= progress.applied:
            unapplied.popleft()
        while len(unapplied) > 1 and self._counted_s - unapplied[1][1] > self.lag_s_max:
            unapplied.popleft()
