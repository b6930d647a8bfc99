"""What all queues of one client remember, such as the leader's time and the last item id. No I/O."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from itertools import count
from random import Random
from typing import Any, Final, Protocol

from attrs import define, field

from coord.client.admin import locks
from coord.client.clock import Clock
from coord.client.core.hand import Hand
from coord.client.leader_clock import LeaderClock
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.requests import Request
from coord.client.steps import Steps
from coord.client.work_keys.catalog import declare_queue
from coord.errors import PermissionDenied
from coord.protocol.queues.layout import HELD_OWNER, SET_ASIDE, delayed_id, timed_id

type Ask = Callable[[Request[Any]], Steps[Any]]
"""A function that sends a request and returns its response. It is a parameter, because callers differ in how they retry
during an outage."""
_CLOCK_KEPT_S: Final = 30.0
_DECLARED_KEPT_S: Final = 60.0
"""A client remembers for this many seconds that it has registered a queue in the catalog. So if somebody deletes the
queue's catalog marker, the first use after this time restores it."""


@define(eq=False)
class Suspect:
    """A running claim on an item that may have crashed its earlier workers.

    The client's other claims wait for it, but only for a limited time.
    """

    lease_deadline: LeaseDeadline
    taken_at: float
    passed: set[bytes] = field(factory=set)
    """The keys of other such items that the client was dealt meanwhile, and leaves alone until this claim ends."""


@define(eq=False)
class ExpiringKeys:
    """A set of keys, each of which expires after its own time."""

    _until: dict[bytes, float] = field(factory=dict)

    def keep(self, key: bytes, now: float, seconds: float) -> None:
        """Add `key` to the set for `seconds` from `now`, and drop the keys that have expired."""
        self._until = {one: at for one, at in self._until.items() if at > now} | {key: now + seconds}

    def all(self, now: float) -> list[bytes]:
        """Return the keys that have not expired at `now`."""
        return [key for key, at in self._until.items() if at > now]

    def has(self, key: bytes, now: float) -> bool:
        """Return whether `key` is in the set, and has not expired at `now`."""
        return self._until.get(key, now) > now


@define(eq=False)
class QueueState:
    """The state that all queue objects of one client share.

    It needs no lock, because only recipe steps use it, and they all run on one thread.
    """

    clock: Clock
    random: Random
    unix_time: Clock
    hint: Callable[[Request[Any]], None]
    user: str = ""
    """The client's user name, or an empty string if it has none configured."""
    take_s: float = 0.0
    """How long the last write that took an item has lasted."""
    suspect: Suspect | None = None
    immovable: ExpiringKeys = field(factory=ExpiringKeys)
    """The keys of items to skip for a while. They are too large for any request to move, because the nodes' request
    size limit was lowered after they were put."""
    full: ExpiringKeys = field(factory=ExpiringKeys)
    """The prefixes of queues whose storage quota recently rejected a write. To need no extra space, workers claim their
    items without creating records of attempts."""
    resting: ExpiringKeys = field(factory=ExpiringKeys)
    """The prefixes of queues from which this client briefly takes no items. This pause replaces the delay of an item
    that failed or was handed back, when the queue's storage quota had no room to record that delay."""
    warned: ExpiringKeys = field(factory=ExpiringKeys)
    """The prefixes of queues for which this client has recently warned of a foreign key."""
    swept: dict[bytes, bytes] = field(factory=dict)
    """For each queue, the key at which the next sweep of names goes on (`names.py`)."""
    _declared: set[bytes] = field(factory=set)
    _declared_until: float = -math.inf
    _searched: set[bytes] = field(factory=set)
    """The prefixes of the long queues that this client has begun to search for old ids."""
    _last_us: int = 0
    _leader_clock: LeaderClock = field(factory=lambda: LeaderClock(_CLOCK_KEPT_S))

    def new_hand(self) -> Hand:
        """Return the identity under which one `get` or claim asks the leader for items."""
        return Hand(self.random.getrandbits(64), self.hint)

    def now_s(self, prefix: bytes, ask: Ask) -> Steps[float]:
        """Return an estimate of the leader's Unix time, which may be slightly low.

        Delays use this time, so that a wrong clock on the client's host does not affect them (S50).
        """
        if self._leader_clock.is_stale(began := self.clock()):
            try:
                now_s = (yield from ask(locks.locks(prefix + HELD_OWNER))).now_ms / 1000
            except PermissionDenied:
                now_s = self.unix_time()
            self._leader_clock.note(now_s, began, self.clock())
        return self._leader_clock.unix_s(self.clock())

    def declare(self, prefix: bytes, ask: Ask) -> Steps[None]:
        """Register the queue in the cluster's catalog, unless this client has done so recently.

        For a set-aside queue, this registers the queue that it belongs to.
        """
        if self.clock() >= self._declared_until:
            self._declared = set()
            self.swept.clear()
            self._declared_until = self.clock() + _DECLARED_KEPT_S
        if prefix not in self._declared:
            # Mark the queue as registered before sending the request, so that a thousand concurrent puts do not each
            # send one.
            self._declared.add(prefix)
            is_declared = False
            try:
                of_queue = prefix[:-1].removesuffix(b"/" + SET_ASIDE[:-1]) + b"/"
                is_declared = yield from declare_queue(of_queue, self.user, ask, self._searched)
            finally:
                if not is_declared:
                    self._declared.discard(prefix)

    def new_ids(self, *, is_named: bool = False) -> Iterator[bytes]:
        """Yield candidate ids for a new item without end; the caller stops at the first unused one.

        The ids are based on the time, and those of one client always increase. Items with names get the odd
        microseconds, and other items the even ones. No key shows that a delayed item's first id is in use, so an item
        without a name could otherwise share its first id with one that has a name, and delete that name when it ends.
        """
        for spread in self._spreads():
            self._last_us = max(self._last_us + 1, int(self.unix_time() * 1e6)) + spread
            self._last_us += self._last_us % 2 != is_named
            yield timed_id(self._last_us)

    def delayed_ids(self, now_s: float, delay_s: float) -> Iterator[bytes]:
        """Yield candidate ids for an item that is due `delay_s` after `now_s`; the caller stops at an unused one."""
        return (delayed_id(now_s + self._leader_clock.error_s + delay_s, spread) for spread in self._spreads())

    def _spreads(self) -> Iterator[int]:
        # Yield random offsets from a range that grows with each collision. A million items may be due at the same time,
        # and with consecutive ids each would have to try the ids of all the others.
        return (self.random.randrange(16 ** min(tries, 6)) for tries in count())


class _Driver(Protocol):
    # The state is stored on the driver, and not in a `WeakKeyDictionary` of drivers. Its clock refers to the event
    # loop, which refers to the driver, so such an entry would never be freed.
    recipe_states: dict[type, Any]

    def hint(self, request: Request[Any]) -> None: ...


def state_of(driver: _Driver, clock: Clock, random: Random, user: str) -> QueueState:
    """Return the client's `QueueState`, creating it on first use.

    It belongs to the client and not to a queue object, because programs often create a new queue object for each item.
    """
    states: dict[type, QueueState] = driver.recipe_states
    return states.get(QueueState) or states.setdefault(
        QueueState, QueueState(clock, random, time.time, driver.hint, user)
    )
