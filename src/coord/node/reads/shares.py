"""Limits the share of the main loop's time that goes to the long reads of a rate-limited user. Pure.

Round-robin scheduling is not enough: taking a lock needs several passes of the loop, and each pass would wait for a
slice of somebody's range. So a rate-limited user *rests* after a long read, which means that its long reads are paused.
The busier the other users are, the longer the rest. The node may be idle meanwhile, which only a limit set by an
operator justifies, so a user without a limit never rests.

A rate-limited user also rests while the other users are idle, or a few large lists per second would fill the loop. That
rest is short, and comes only between overlapping reads. So a single large range, whole or in pages, still finishes
within its timeout.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from attrs import define, field

from coord.limits import LONG_READS_BURST_S, LONG_READS_SHARE
from coord.mvcc.auth.store import SYSTEM

SHORT_READ_S: Final = 0.0005
"""A read that takes less time than this is an ordinary request, and does not count towards throttling."""
_SEND_S_PER_BYTE: Final = 2e-9
"""The estimated loop time for sending one byte of a reply.

It cannot be measured, because the reply is copied and encrypted later, by code that does not know the user."""
_LIMITED_REST_S_MAX: Final = 0.5
"""The longest pause for exceeding a rate limit. After one second, coord's client would also try another member."""
_SEEN_TICKS: Final = 10
"""How busy the other users are is measured over this many recent ticks.

On a busy machine, taking a lock spans several ticks. If throttling ended between its requests, long reads would slow it
further."""


@define(eq=False)
class _Allowance:
    """A user's time budget for long reads. Each request that its rate limit allows is worth `SHORT_READ_S`."""

    burst_s: float
    """How far the user may run ahead of its rate limit before its long reads are paused. It is the time in which that
    limit earns `LONG_READS_BURST_S` of loop time."""
    paid_at: float
    rests_until: float = 0.0


@define(eq=False)
class Shares:
    """Decides which rate-limited users have their long reads paused ("rest"), to leave loop time for others."""

    clock: Callable[[], float]
    seen: dict[str, None] = field(factory=dict)
    """The users that had a request or an applied write in this tick. The service and the state machine fill it."""
    resting: set[str] = field(factory=set)
    requests_per_s: Callable[[str], int] = field(init=False)
    """Returns a user's rate limit in requests per second, or 0 if the user has none."""
    on_limited: Callable[[str], None] = field(init=False)
    """Called with a user whose long reads are being paused for exceeding its rate limit."""
    _seen_before: deque[list[str]] = field(factory=lambda: deque(maxlen=_SEEN_TICKS))
    _paid_at: dict[str, float] = field(factory=dict)
    """For each user, the time at which its share of the loop will have paid off all its long reads so far."""
    _limited: dict[str, _Allowance] = field(factory=dict)

    def charge(self, user: str, took_s: float, sent_bytes: int = 0) -> None:
        """Charge a user for the loop time of one slice of a read, and pause its long reads if it is over its share."""
        if not user or (took_s := took_s + sent_bytes * _SEND_S_PER_BYTE) < SHORT_READ_S:
            return
        if not (share := self.requests_per_s(user) * SHORT_READ_S):
            return
        now = self.clock()
        paid_at = max(self._paid_at.get(user, now), now) + took_s / LONG_READS_SHARE
        # The user's share of the loop falls exponentially as the other users get busier. With a gentler curve, users
        # who are being slowed down would look idle, and so would stay slow.
        rest_s = took_s / LONG_READS_SHARE ** self._busy_share(user) - took_s
        # Record when the user will have paid off the loop time of its reads. Within its burst allowance, each read is
        # charged as if the other users were fully busy. Beyond the allowance, the debt is capped at the pause `rest_s`.
        self._paid_at[user] = min(paid_at, _burst_ends_at(now) + rest_s)
        if self._must_rest(user, now):
            self.resting.add(user)
        allowance = self._limited.setdefault(user, _Allowance(0.0, now))
        allowance.burst_s = LONG_READS_BURST_S / share
        allowance.paid_at = max(allowance.paid_at, now) + took_s / share

    def finish(self, user: str, readers: Iterable[str]) -> None:
        """Note that a read has finished, and pause its user if it is over its rate limit and has more reads pending.

        `readers` are the users that have long reads pending.
        """
        if (allowance := self._limited.get(user)) is None:
            return
        now = self.clock()
        until = min(allowance.paid_at - allowance.burst_s, now + _LIMITED_REST_S_MAX)
        # Forgive any loop time that the user still owes after pausing until `until`, so that its debt under the rate
        # limit cannot pile up.
        allowance.paid_at = until + allowance.burst_s
        if until > now and user in readers:
            allowance.rests_until = until
            self.resting.add(user)
            self.on_limited(user)

    def tick(self) -> None:
        """Record which users were active in this tick, and resume the users whose pause is over."""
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
        """Return the fraction of recent ticks in which users other than `user` were active."""
        own = user, "", SYSTEM.name
        return sum(any(other not in own for other in users) for users in self._seen_before) / _SEEN_TICKS


def _burst_ends_at(now: float) -> float:
    return now + LONG_READS_BURST_S / LONG_READS_SHARE
