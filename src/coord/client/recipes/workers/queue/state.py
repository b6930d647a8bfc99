"""What all queues of one client share: the cluster's time, new ids, and the item that runs alone. Pure."""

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
from coord.client.layout.catalog import declare_queue
from coord.client.layout.queue_keys import HELD_OWNER, SET_ASIDE, delayed_id, timed_id
from coord.client.recipes.locks.lease.deadline import LeaseDeadline
from coord.client.requests import Request
from coord.client.steps import Steps
from coord.errors import PermissionDenied, Unimplemented

Ask = Callable[[Request[Any]], Steps[Any]]
"""Calls the cluster, and returns the answer. Each caller has its own way through an outage."""
_CLOCK_KEPT_S: Final = 30.0
_DECLARED_KEPT_S: Final = 60.0
"""A marker that somebody has deleted comes back after this time."""


@define(eq=False)
class Suspect:
    """The claim of an item that may have killed its earlier workers."""

    lease_deadline: LeaseDeadline
    taken_at: float


@define(eq=False)
class ExpiringKeys:
    """A set that forgets."""

    _until: dict[bytes, float] = field(factory=dict)

    def keep(self, key: bytes, now: float, seconds: float) -> None:
        """Have a key for so long from now."""
        self._until = {one: at for one, at in self._until.items() if at > now} | {key: now + seconds}

    def has(self, key: bytes, now: float) -> bool:
        """Return whether it has a key."""
        return self._until.get(key, now) > now


@define(eq=False)
class QueueState:
    """Only steps use it, and these run in one thread."""

    clock: Clock
    random: Random
    unix_time: Clock
    user: str = ""
    """Empty if the client has given no name."""
    candidates: int = 1
    """How many items the next take offers. It grows while other workers are faster."""
    suspect: Suspect | None = None
    immovable: ExpiringKeys = field(factory=ExpiringKeys)
    """Items that no request can move, because the nodes' limit was lowered after their put."""
    in_order: ExpiringKeys = field(factory=ExpiringKeys)
    """Queues with many claims, where each held item had an owner and each owner an item."""
    full: ExpiringKeys = field(factory=ExpiringKeys)
    """Queues whose quota has just had no room for another record."""
    resting: ExpiringKeys = field(factory=ExpiringKeys)
    """Queues with an item that should wait, but has no record to say so. This client's claims wait instead."""
    _declared: set[bytes] = field(factory=set)
    _declared_until: float = -math.inf
    _last_us: int = 0
    _offset_s: float = 0.0
    _error_s: float = 0.0
    _asked_at: float = -math.inf

    def now_s(self, prefix: bytes, ask: Ask) -> Steps[float]:
        """Return the leader's Unix time, or a little less. So a host with a wrong date changes no delay (S50)."""
        if (began := self.clock()) >= self._asked_at + _CLOCK_KEPT_S:
            try:
                now_s = (yield from ask(locks.locks(prefix + HELD_OWNER))).now_ms / 1000
            except (Unimplemented, PermissionDenied):
                now_s = self.unix_time()
            self._asked_at = self.clock()
            self._offset_s = now_s - self._asked_at
            self._error_s = min(self._asked_at - began + 0.001, 1.0)
        return self.clock() + self._offset_s

    def declare(self, prefix: bytes, ask: Ask) -> Steps[None]:
        """Make a queue known, unless this client has just done that. What is set aside belongs to its queue."""
        if self.clock() >= self._declared_until:
            self._declared = set()
            self._declared_until = self.clock() + _DECLARED_KEPT_S
        if prefix not in self._declared:
            # It is added first, or each of a thousand concurrent puts would ask.
            self._declared.add(prefix)
            is_declared = False
            try:
                of_queue = prefix[:-1].removesuffix(b"/" + SET_ASIDE[:-1]) + b"/"
                is_declared = yield from declare_queue(of_queue, self.user, ask)
            finally:
                if not is_declared:
                    self._declared.discard(prefix)

    def new_ids(self) -> Iterator[bytes]:
        """Yield ids for a new item, until one is unused. Those of one client rise."""
        for spread in self._spreads():
            self._last_us = max(self._last_us + 1, int(self.unix_time() * 1e6)) + spread
            yield timed_id(self._last_us)

    def delayed_ids(self, now_s: float, delay_s: float) -> Iterator[bytes]:
        """Yield ids for an item that is due after a delay, until one is unused."""
        return (delayed_id(now_s + self._error_s + delay_s, spread) for spread in self._spreads())

    def _spreads(self) -> Iterator[int]:
        # A million items may be due at the same time. Each would otherwise try the ids of all others.
        return (self.random.randrange(16 ** min(tries, 6)) for tries in count())


class _Driver(Protocol):
    # Not a weak dictionary of drivers: a state's clock refers to the event loop, which would keep its driver for good.
    recipe_states: dict[type, Any]


def state_of(driver: _Driver, clock: Clock, random: Random, user: str) -> QueueState:
    """Return the state of a client. Programs often make a new queue object for each item."""
    states: dict[type, QueueState] = driver.recipe_states
    return states.get(QueueState) or states.setdefault(QueueState, QueueState(clock, random, time.time, user))
