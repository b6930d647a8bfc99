"""What one request and its answer prove about the offset between two clocks."""

from __future__ import annotations

from typing import Final, NamedTuple

SKEW_MS: Final = 500
"""An offset of at least this much is logged as a warning."""
_ROUND_TRIP_MS_MAX: Final = 1000


class Offset(NamedTuple):
    """Another clock is ahead of ours by `least_ms` to `most_ms`. Negative numbers mean that it is behind."""

    least_ms: float
    most_ms: float

    @staticmethod
    def of(read_ms: int, asked_ms: int, answered_ms: int) -> Offset:
        """Return the offset of a clock that showed `read_ms` at some time between our request and its answer."""
        return Offset(read_ms - answered_ms, read_ms - asked_ms)

    @property
    def ahead_ms(self) -> float:
        """The possible offset that is nearest to zero, so a slow link or a pause never looks like a wrong clock."""
        return max(self.least_ms, 0) + min(self.most_ms, 0)

    @property
    def is_skewed(self) -> bool:
        """True if the clocks certainly differ by `SKEW_MS` or more."""
        return abs(self.ahead_ms) >= SKEW_MS

    @property
    def is_precise(self) -> bool:
        """False if the answer took too long to show that the clocks agree."""
        return self.most_ms - self.least_ms < _ROUND_TRIP_MS_MAX
