"""Tracks how long the process has stalled. Clients could not renew their leases meanwhile (S22)."""

from __future__ import annotations

from bisect import bisect_right
from operator import itemgetter
from typing import Final

from attrs import define, field

_KEPT: Final = 256
_END: Final = itemgetter(0)


@define
class Stalls:
    """All stalls. A moment is named by what `total_s` was then."""

    total_s: float = 0.0
    _longest: list[tuple[float, float]] = field(factory=list)
    """`(total_s after it, its length)` of each stall that is longer than all later ones."""

    def add(self, length_s: float) -> None:
        """Count a stall that has just ended."""
        self.total_s += length_s
        longest = self._longest
        while longest and (longest[-1][1] <= length_s or len(longest) >= _KEPT):
            # When the list is full, a stall counts as long as the one before it. That never shortens a lease.
            length_s = max(length_s, longest.pop()[1])
        longest.append((self.total_s, length_s))

    def credit_s(self, since: float, ttl_s: float) -> float:
        """Return the time that a lease gains by the stalls after a moment.

        S22: it is at most the longest stall and one TTL. On a host that stalls all the time, leases must still end.
        """
        if since == self.total_s:
            return 0.0
        _, longest_s = self._longest[bisect_right(self._longest, since, key=_END)]
        return min(self.total_s - since, longest_s + ttl_s)
