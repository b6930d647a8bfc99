"""Tracks the maximum of recent measurements. This module does no I/O."""

from __future__ import annotations

from attrs import define


@define
class RecentMax:
    """The maximum over a sliding window. A value is remembered for between one and two times `window_s`."""

    window_s: float
    _window: int = 0
    _current: float = 0.0
    _previous: float = 0.0

    def add(self, value: float, now: float) -> None:
        """Add a measurement that was taken at the time `now` to the sliding window."""
        self._advance(now)
        self._current = max(self._current, value)

    def at(self, now: float) -> float:
        """Return the highest value that is still remembered at the time `now`, or 0."""
        self._advance(now)
        return max(self._current, self._previous)

    def _advance(self, now: float) -> None:
        window = int(now // self.window_s)
        if window != self._window:
            self._previous = self._current if window == self._window + 1 else 0.0
            self._window = window
            self._current = 0.0
