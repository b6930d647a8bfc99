"""Bounds the share of the loop that the long reads of a user with a limit of requests get. Pure.

To take turns is not enough. A lock needs several passes of the loop, and would wait for a slice of a range in each. So
such a user rests after a long read. The busier the others are, the longer it rests. The node may be idle meanwhile,
which only an operator's limit justifies: a user without one never rests.

A user with a limit also rests while the others are idle, or a few lists a second would fill the loop. That
rest is short, and comes only between reads that overlap. So a large range, whole or in pages, ends within its timeout.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from attrs import define, field

from coord.limits import LONG_READS_BURST_S, LONG_READS_SHARE
from coord.mvcc.auth.store import SYSTEM

SHORT_READ_S: Final = 0.0005
"""A read that takes less is an ordinary request, and is not counted."""
_SEND_S_PER_BYTE: Final = 2e-9
"""A reply is copied and encrypted later, where nobody knows whose it is."""
_LIMITED_REST_S_MAX: Final = 0.5
"""After a second, coord's client would ask another member too."""
_SEEN_TICKS: Final = 10
"""On a busy machine a lock takes several ticks. If rests ended between its requests, lists would slow it further."""


@define(eq=False)
class _Allowance:
    """What a limit of requests leaves for long reads: `SHORT_READ_S` for each request."""

    burst_s: float
    """The time in which the limit pays for a burst."""
    paid_at: float
    rests_until: float = 0.0


@define(eq=False)
class Shares:
    """Decides which users rest."""

    clock: Callable[[], float]
    seen: dict[str, None] = field(factory=dict)
    """The users that had a request or an applied write in this tick. Others add to it."""
    resting: set[str] = field(factory=set)
    requests_per_s: Callable[[str], int] = field(init=False)
    """Returns the limit of a user, or 0."""
    on_limited: Callable[[str], None] = field(init=False)
    """Reports that a user rests for that limit."""
    _seen_before: deque[list[str]] = field(factory=lambda: deque(maxlen=_SEEN_TICKS))
    _paid_at: dict[str, float] = field(factory=dict)
    """By user: when its share will have paid for all its long reads so far."""
    _limited: dict[str, _Allowance] = field(factory=dict)

    def charge(self, user: str, took_s: float, sent_bytes: int = 0) -> None:
        """Count a slice of a read."""
        if not user or (took_s := took_s + sent_bytes * _SEND_S_PER_BYTE) < SHORT_READ_S:
            return
        if not (share := self.requests_per_s(user) * SHORT_READ_S):
            return
        now = self.clock()
        paid_at = max(self._paid_at.get(user, now), now) + took_s / LONG_READS_SHARE
        # The share falls steeply. Else others who are slowed would look idle, and so stay slow.
        rest_s = took_s / LONG_READS_SHARE ** self._busy_share(user) - took_s
        # Every read uses up the burst, but its debt is only this rest.
        self._paid_at[user] = min(paid_at, _burst_ends_at(now) + rest_s)
        if self._must_rest(user, now):
            self.resting.add(user)
        allowance = self._limited.setdefault(user, _Allowance(0.0, now))
        allowance.burst_s = LONG_READS_BURST_S / share
        allowance.paid_at = max(allowance.paid_at, now) + took_s / share

    def finish(self, user: str, readers: Iterable[str]) -> None:
        """Note the end of a read, and let its user rest if it is above its limit. `readers` have the open reads."""
        if (allowance := self._limited.get(user)) is None:
            return
        now = self.clock()
        until = min(allowance.paid_at - allowance.burst_s, now + _LIMITED_REST_S_MAX)
        allowance.paid_at = until + allowance.burst_s  # the debt beyond one rest is forgotten
        if until > now and user in readers:
            allowance.rests_until = until
            self.resting.add(user)
            self.on_limited(user)

    def tick(self) -> None:
        """Note who has had work, and end the rests that are over."""
        self._seen_before.append([*self.seen])
        self.seen.clear()
        if self._paid_at or self._limited:
            now = self.clock()
            self._paid_at = {
                user: paid_at for user, paid_at in self._paid_at.items() if paid_at > now and self.requests_per_s(user)
            }
            self._limited = {
                user: one for user, one in self._limited.items() if one.paid_at > now and self.requests_per_s(user)
            }
            self.resting = {user for user in self._paid_at if self._must_rest(user, now)}
            self.resting.update(user for user, one in self._limited.items() if one.rests_until > now)

    def _must_rest(self, user: str, now: float) -> bool:
        return self._paid_at[user] > _burst_ends_at(now) and self._busy_share(user) > 0

    def _busy_share(self, user: str) -> float:
        """Return the share of the last ticks in which other users had work."""
        own = user, "", SYSTEM.name
        return sum(any(other not in own for other in users) for users in self._seen_before) / _SEEN_TICKS


def _burst_ends_at(now: float) -> float:
    return now + LONG_READS_BURST_S / LONG_READS_SHARE
