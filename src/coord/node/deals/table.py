"""What all kinds of the dealer's tables have in common. Pure."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from heapq import heappush
from itertools import count
from math import inf
from typing import Any, Final

from attrs import define, field

from coord import errors
from coord.errors import ApiError
from coord.limits import DEAL_HOLD_S_MAX, DEAL_VALUE_BYTES_MAX, DEAL_WAITERS_MAX
from coord.mvcc.index.key_index import CREATE, MOD, VERSION
from coord.mvcc.index.watch_index import WatchIndex
from coord.mvcc.machine import StateMachine
from coord.mvcc.records import VALUE, decode_record
from coord.protocol.queues.deals import Ask, Dealt

_SPARE_TIMERS: Final = 1_024
GRANTED: Final = int(Dealt.GRANTED)


@define(eq=False)
class Caller:
    """One request, from its arrival until the end of its reservation."""

    ask: Ask
    member: int
    answer: Callable[[list[Any] | ApiError], None]
    turn_timeout_s: float = inf
    """How long this caller waits for another one to use its turn."""
    sees_names: bool = True
    """False if the caller's role does not cover the names of a queue's items."""
    tables: list[Table] = field(factory=list)
    is_queued: bool = False
    dealt_at: float = inf
    item: bytes = b""
    passes: int = 0
    """How often a later caller has got a turn for which this one was first."""

    @property
    def ends_at(self) -> float:
        """When the caller's reservation ends."""
        return self.dealt_at + min(self.ask.hold_ms / 1000, DEAL_HOLD_S_MAX)


@define(eq=False, repr=False)
class Table:
    """The callers for one queue or key. The subclasses decide what each caller gets."""

    all: Seating
    key: bytes
    wakes_at: float = field(default=inf, init=False)

    def intervals(self) -> list[tuple[bytes, bytes]]:
        """Return the keys that this table follows, as in range requests."""
        raise NotImplementedError

    def join(self, caller: Caller) -> None:
        """Add a caller."""
        raise NotImplementedError

    def leave(self, caller: Caller) -> None:
        """Remove a caller, and free what was reserved for it."""
        raise NotImplementedError

    def follow(self, key: bytes) -> None:
        """Take note of a key that has changed."""
        raise NotImplementedError

    def step(self, now: float) -> bool:
        """Answer one caller, or do a slice of a search. Return False if nothing is left to do."""
        raise NotImplementedError


@define(eq=False, repr=False)
class Seating:
    """What all tables share: the callers, the timers, and the ways to answer a caller."""

    machine: StateMachine
    unix_time: Callable[[], float]
    callers: dict[int, Caller] = field(factory=dict)
    """The callers that wait or have a reservation, by their hands."""
    due: OrderedDict[Table, None] = field(factory=OrderedDict)
    unused: OrderedDict[Table, float] = field(factory=OrderedDict)
    """The tables of queues that have no callers, with the time since which that is so."""
    load: int = 0
    open: dict[tuple[bytes, type[Table]], Table] = field(factory=dict)
    _by_key: WatchIndex[Table] = field(factory=WatchIndex)
    _timers: list[tuple[float, int, Table]] = field(factory=list)
    _numbers: count[int] = field(factory=count)

    def pairs(self, keys: list[bytes]) -> list[list[Any]]:
        """Return the create revision, mod revision, version and value of each key. Large values are left out."""
        machine = self.machine
        fits = sum(map(machine.index.size, keys)) <= sum(map(len, keys)) + DEAL_VALUE_BYTES_MAX
        found = []
        for key in keys:
            state = machine.index.state(key) or (0, 0, 0, 0, 0)
            value = decode_record(stored)[VALUE] if fits and (stored := machine.get(key)) else None
            found.append([state[CREATE], state[MOD], state[VERSION], value])
        return found

    def grant(self, caller: Caller, now: float, result: list[Any]) -> None:
        """Answer a caller, whose reservation begins."""
        self._unqueue(caller)
        caller.dealt_at = now
        caller.answer(result)

    def tell_queued(self, caller: Caller) -> None:
        """Send the first reply to a caller that has to wait, or refuse the caller if too many wait already."""
        if caller.is_queued:
            return
        if self.load >= DEAL_WAITERS_MAX:
            self.end(caller, errors.too_many_requests())
            return
        caller.is_queued = True
        self.load += caller.ask.load
        caller.answer([int(Dealt.QUEUED)])

    def end(self, caller: Caller, result: list[Any] | ApiError) -> None:
        """Answer a caller for which nothing is reserved."""
        self.remove(caller)
        caller.answer(result)

    def remove(self, caller: Caller) -> None:
        """Forget a caller without answering it, and free what was reserved for it."""
        del self.callers[caller.ask.hand]
        self._unqueue(caller)
        for table in caller.tables:
            table.leave(caller)
            self.due[table] = None

    def _unqueue(self, caller: Caller) -> None:
        if caller.is_queued:
            caller.is_queued = False
            self.load -= caller.ask.load

    def wake(self, table: Table, at: float) -> None:
        """Make a table due at the time `at`, unless it will be earlier."""
        if at < table.wakes_at:
            table.wakes_at = at
            heappush(self._timers, (at, next(self._numbers), table))
            if len(self._timers) > 2 * len(self.open) + _SPARE_TIMERS:
                self._timers = sorted(timer for timer in self._timers if timer[2].wakes_at == timer[0])

    def close(self, table: Table) -> None:
        """Forget a table that has no callers."""
        del self.open[table.key, type(table)]
        for followed in table.intervals():
            self._by_key.remove(*followed, table)
        self.due.pop(table, None)
        self.unused.pop(table, None)
        table.wakes_at = inf
