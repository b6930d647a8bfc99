"""A token bucket, which bounds a rate and allows a burst. Pure."""

from __future__ import annotations

from math import inf

from attrs import define


@define
class TokenBucket:
    """Gains `rate` tokens a second, and holds those of `burst_s` at most. With the rate 0, it allows everything."""

    burst_s: float
    rate: float = 0.0
    tokens: float = inf
    _filled_at: float = -inf

    def fill(self, rate: float, now: float) -> None:
        """Add the tokens since the last call. The rate may change between calls."""
        self.tokens = min(self.tokens + max(now - self._filled_at, 0.0) * rate, rate * self.burst_s) if rate else inf
        self.rate = rate
        self._filled_at = now

    def has(self, cost: float) -> bool:
        """Return True if the bucket holds at least `cost` tokens."""
        return self.tokens >= cost
