"""Measures for how long this member has not applied what a ReadIndex round confirmed (S43). Pure."""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from attrs import define, field


class Progress(NamedTuple):
    """How far a member has come. `slices` grows with each slice of a large entry."""

    committed: int
    applied: int
    slices: int
    is_leader: bool


@define
class ApplyLag:
    """Counts the time since the oldest confirmed index that is not applied, exactly up to `lag_s_max`.

    Two kinds of work do not count, unless they pause for `pause_s_max`. All members apply a large entry at once, so
    none would be left to serve. And an overloaded leader limits its own backlog, and stays for the clients of the rest.
    """

    pause_s_max: float
    lag_s_max: float
    confirmed_index: int = 0
    progress: Progress = field(factory=lambda: Progress(0, 0, 0, False))
    _counted_s: float = 0.0
    _excused_s: float = 0.0
    _unapplied: deque[tuple[int, float]] = field(factory=deque)
    """Confirmed indexes, each with `_counted_s` of its time."""

    @property
    def lag_s(self) -> float:
        """The lag at the last tick."""
        return self._counted_s - self._unapplied[0][1] if self._unapplied else 0.0

    def tick(self, passed_s: float, progress: Progress) -> None:
        """Count the time since the last tick."""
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
