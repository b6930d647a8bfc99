"""Bounds the share of the loop that the long reads of one user get while other users have work. Pure.

To take turns is not enough. A lock needs several passes of the loop, and would wait for a slice of a range in each. So
a user whose long reads have used their share rests, for as long as requests of others keep coming.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field

from coord.limits import LONG_READS_BURST_S, LONG_READS_SHARE
from coord.mvcc.auth.store import SYSTEM

_SHORT_S: Final = 0.0005
"""A read that takes less is an ordinary request, and is not counted."""
_SEND_S_PER_BYTE: Final = 2e-9
"""A reply is copied and encrypted later, where nobody knows whose it is."""
_SEEN_TICKS: Final = 10
"""A user has work for one to two times so many ticks after a request. On a busy machine a lock takes several ticks. If
rests ended between its requests, lists would make it slower still."""


@define(eq=False)
class Shares:
    """Without authentication all clients are one user, so nobody rests."""

    clock: Callable[[], float]
    seen: dict[str, None] = field(factory=dict)
    """The users that had a request or an applied write in the last ticks. Others add to it."""
    resting: set[str] = field(factory=set)
    _seen_before: list[str] = field(factory=list)
    _ticks: int = 0
    _paid_at: dict[str, float] = field(factory=dict)
    """By user: when its share will have paid for all its long reads so far."""

    def charge(self, user: str, took_s: float, sent_bytes: int = 0) -> None:
        """Count a slice of a read."""
        if not user or (took_s := took_s + sent_bytes * _SEND_S_PER_BYTE) < _SHORT_S:
            return
        now, cost_s = self.clock(), took_s / LONG_READS_SHARE
        paid_at = max(self._paid_at.get(user, now), now)
        # What a user reads while nobody else has work uses up its burst, but leaves no debt.
        self._paid_at[user] = min(paid_at, now + LONG_READS_BURST_S / LONG_READS_SHARE) + cost_s
        if self._must_rest(user, now):
            self.resting.add(user)

    def tick(self) -> None:
        """Forget who has had no work for some time, and end the rests that are over."""
        self._ticks += 1
        if not self._ticks % _SEEN_TICKS:
            self._seen_before = [*self.seen]
            self.seen.clear()
        if self._paid_at:
            now = self.clock()
            self._paid_at = {user: paid_at for user, paid_at in self._paid_at.items() if paid_at > now}
            self.resting = {user for user in self._paid_at if self._must_rest(user, now)}

    def _must_rest(self, user: str, now: float) -> bool:
        if self._paid_at[user] <= now + LONG_READS_BURST_S / LONG_READS_SHARE:
            return False
        return any(other not in (user, "", SYSTEM.name) for other in (*self._seen_before, *self.seen))
