"""A timer wheel: when each lease must be checked next.

Each tick has a bucket of leases, so a timer costs the same however many leases there are. With a heap, ten thousand
sessions that renew three times a TTL would take a hundred thousand needless comparisons.
"""

from __future__ import annotations

from math import ceil, floor

from attrs import define, field


@define
class TimerWheel:
    """Groups leases by the tick at which they are due.

    Ticks are multiples of `interval_s`, and no timer fires early.
    """

    interval_s: float
    _tick_of: dict[int, int] = field(factory=dict)
    _buckets: dict[int, dict[int, None]] = field(factory=dict)
    _next: int = 0
    """The number of the first tick of the wheel whose due leases `pop_due` has not all returned yet."""

    def __len__(self) -> int:
        return len(self._tick_of)

    def reset(self, now: float) -> None:
        """Forget all leases, and begin at `now`."""
        self._tick_of.clear()
        self._buckets.clear()
        self._next = floor(now / self.interval_s)

    def set(self, lease: int, at: float) -> None:
        """Set the timer of a lease to the first future tick at or after `at`."""
        if lease in self._tick_of:
            self.discard(lease)
        tick = max(ceil(at / self.interval_s), self._next)
        self._tick_of[lease] = tick
        bucket = self._buckets.get(tick)
        if bucket is None:
            bucket = self._buckets[tick] = {}
        bucket[lease] = None

    def discard(self, lease: int) -> None:
        """Cancel the timer of a lease, if it has one."""
        tick = self._tick_of.pop(lease, None)
        if tick is not None:
            bucket = self._buckets[tick]
            del bucket[lease]
            if not bucket:
                del self._buckets[tick]

    def pop_due(self, now: float, limit: int) -> list[int]:
        """Remove and return up to `limit` leases that are due. The rest is due at the next call."""
        last = floor(now / self.interval_s)
        due: list[int] = []
        while self._next <= last:
            bucket = self._buckets.get(self._next, {})
            while bucket and len(due) < limit:
                lease, _ = bucket.popitem()
                del self._tick_of[lease]
                due.append(lease)
            if bucket:
                break
            self._buckets.pop(self._next, None)
            self._next += 1
        return due
