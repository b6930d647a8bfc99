"""A token bucket, which bounds a rate and allows a burst. Pure."""

from __future__ import annotations

from math import inf

from attrs import define


@define
class TokenBucket:
    """A bucket that gains `rate` tokens per second, and holds at most `burst_s` seconds' worth of them.

    A rate of 0 means that there is no limit.
    """

    burst_s: float
    rate: float = 0.0
    tokens: float = inf
    _filled_at: float = -inf

    def fill(self, rate: float, now: float) -> None:
        """Add the tokens that have accrued since the last call. The rate may change between calls."""
        self.tokens = min(self.tokens + max(now - self._filled_at, 0.0) * rate, rate * self.burst_s) if rate else inf
        self.rate = rate
        self._filled_at = now

    def has(self, cost: float) -> bool:
        """Return True if the bucket holds at least `cost` tokens."""
        return self.tokens >= cost
