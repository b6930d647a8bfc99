"""Matches the callers that wait at the leader with the items of queues, and with turns at keys. Pure.

Each queue and each key that somebody asks for has a table. What a caller is dealt stays reserved until its keys change,
the caller asks again or gives it back, or its time is over.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count, islice
from math import inf
from typing import Any, Final

from attrs import define, field

from coord import errors
from coord.errors import ApiError
from coord.limits import DEAL_HOLD_S_MAX, DEAL_VALUE_BYTES_MAX, DEAL_WAITERS_MAX, KIB
from coord.mvcc.apply_result import ApplyResult, PutRun
from coord.mvcc.index.key_index import CREATE, MOD, VERSION
from coord.mvcc.index.watch_index import WatchIndex
from coord.mvcc.machine import StateMachine
from coord.mvcc.records import VALUE, decode_record
from coord.mvcc.slicing import Steps, slice_keys
from coord.node.deals.stock import BUSY, Found, Stock
from coord.protocol.queues.deals import Ask, Dealt, Wanted
from coord.types import prefix_end

_RESERVED_MAX: Final = 1_024
"""The most items of one queue that are dealt and not yet taken. Each search has to read past them."""
_PASSES_MAX: Final = 16
_UNUSED_QUEUES_MAX: Final = 1_024
UNUSED_S: Final = 10.0
"""A queue's table is kept this long without callers, so that busy workers do not have all claims read again."""
_GRANTED: Final = int(Dealt.GRANTED)


@define(eq=False)
class Caller:
    """One request, from its arrival until the end of its reservation."""

    ask: Ask
    member: int
    answer: Callable[[list[Any] | ApiError], None]
    turn_timeout_s: float = inf
    """How long this caller waits for another one to use its turn."""
    tables: list[_Table] = field(factory=list)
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
class _Table:
    all: Tables
    key: bytes
    wakes_at: float = field(default=inf, init=False)

    def join(self, caller: Caller) -> None:
        raise NotImplementedError

    def leave(self, caller: Caller) -> None:
        raise NotImplementedError

    def follow(self, key: bytes) -> None:
        raise NotImplementedError

    def step(self, now: float) -> bool:
        """Answer one caller, or do a slice of a search. Return False if nothing is left to do."""
        raise NotImplementedError


@define(eq=False, repr=False)
class _QueueTable(_Table):
    """The workers of the queue whose prefix is `key`."""

    stock: Stock = field(init=False)
    _clients: OrderedDict[tuple[int, int], OrderedDict[Caller, None]] = field(factory=OrderedDict)
    """The waiting callers of each connection. Connections are served in rotation, which spreads the work over hosts,
    and keeps a frozen process with many workers from delaying an item more than once in each round."""
    _new: OrderedDict[Caller, None] = field(factory=OrderedDict)
    """Those of the waiting callers that have had no reply yet."""
    _hurried: OrderedDict[Caller, None] = field(factory=OrderedDict)
    _reserved: OrderedDict[bytes, Caller] = field(factory=OrderedDict)
    _returning: list[bytes] = field(factory=list)
    """The items that go back into the stock before the next deal."""
    _misses: int = 0
    """How many reservations have run out since a worker last took an item."""

    def __attrs_post_init__(self) -> None:
        self.read_again()

    def read_again(self) -> None:
        self.stock = Stock(self.all.machine, self.key, self.all.unix_time, self._reserved)

    def join(self, caller: Caller) -> None:
        self.all.unused.pop(self, None)
        if caller.ask.wanted == Wanted.ITEM_NOW:
            self._hurried[caller] = None
            return
        if (client := (caller.member, caller.ask.connection)) not in self._clients:
            self._clients[client] = OrderedDict()
        self._clients[client][caller] = self._new[caller] = None

    def leave(self, caller: Caller) -> None:
        if not caller.item:
            self._end_wait(caller)
        elif self._reserved.get(caller.item) is caller:
            del self._reserved[caller.item]
            self._returning.append(caller.item)

    def _end_wait(self, caller: Caller) -> None:
        if caller.ask.wanted == Wanted.ITEM_NOW:
            del self._hurried[caller]
            return
        self._new.pop(caller, None)
        client = caller.member, caller.ask.connection
        del self._clients[client][caller]
        if not self._clients[client]:
            del self._clients[client]

    def follow(self, key: bytes) -> None:
        if (caller := self._reserved.pop(key, None)) is not None:
            self._misses = 0
            self.all.remove(caller)
        self.stock.follow(key)

    def step(self, now: float) -> bool:
        if self._reserved and (oldest := next(iter(self._reserved.values()))).ends_at <= now:
            self._misses += 1
            self.all.remove(oldest)
        elif self._hurried:
            self._serve_hurried(next(iter(self._hurried)), now)
        elif not (self._clients and self._serve_waiting(now)):
            if self._new:
                self.all.tell_queued(self._new.popitem(last=False)[0])
                return True
            self._rest(now)
            return False
        return True

    def _restock(self) -> None:
        while self._returning:
            self.stock.offer(self._returning.pop())

    def _serve_hurried(self, caller: Caller, now: float) -> None:
        if self._serve_stale(caller):
            return
        self._restock()
        skipped = set(caller.ask.others)
        while isinstance(found := self.stock.first(), Found) and found.key in skipped:
            self._returning.append(found.key)
        if found is BUSY:
            return
        # The worker for which an item is reserved may be slow or dead, so let this one race for it.
        if found is None and (key := next((key for key in self._reserved if key not in skipped), None)):
            self.all.remove(self._reserved[key])
            found = self.stock.find(key)
        if found is None:
            self.all.end(caller, [int(Dealt.NO_ITEM)])
        else:
            self._serve(caller, found, now)

    def _serve_waiting(self, now: float) -> bool:
        client, callers = next(iter(self._clients.items()))
        if self._serve_stale(caller := next(iter(callers))):
            return True
        self._restock()
        if len(self._reserved) >= _RESERVED_MAX or (found := self.stock.first()) is None:
            return False
        if found is not BUSY:
            self._clients.move_to_end(client)
            self._serve(caller, found, now)
        return True

    def _serve(self, caller: Caller, found: Found, now: float) -> None:
        if self._serve_stale(caller, found.owner):
            self._returning.append(found.key)
            return
        self._end_wait(caller)
        caller.item = found.key
        self._reserved[found.key] = caller
        (item,) = self.all.pairs([found.key])
        result = [_GRANTED, found.key[len(self.key) :], item, found.record]
        self.all.grant(caller, now, result)
        # A frozen host may have many connections. So that each does not delay the item in turn, ever more of them race.
        if self._misses > 1:
            for client, callers in list(islice(self._clients.items(), 4 ** min(self._misses, 4))):
                self._clients.move_to_end(client)
                self.all.end(next(iter(callers)), result)

    def _serve_stale(self, caller: Caller, owner: bytes = b"") -> bool:
        """Give a caller left-over keys to delete, and return whether there are any.

        `owner` is the owner's key of a free item. If that exists, it has no lease, and is in the way of a claim.
        """
        state_of = self.all.machine.index.state
        keys = [owner] if owner else self.stock.take_stale()
        if listed := [[key[len(self.key) :], state[MOD]] for key in keys if (state := state_of(key))]:
            self.all.end(caller, [int(Dealt.STALE_KEYS), listed])
        return bool(listed)

    def _rest(self, now: float) -> None:
        if self._reserved:
            self.all.wake(self, next(iter(self._reserved.values())).ends_at)
        if self._clients and len(self._reserved) < _RESERVED_MAX:
            self.all.wake(self, now + max(self.stock.due_at - self.all.unix_time(), 0.001))
        if not (self._clients or self._reserved):
            self.all.unused.setdefault(self, now)
            if len(self.key) > KIB:  # a table has several copies of its prefix
                self.all.close(self)


@define(eq=False, repr=False)
class _KeyTable(_Table):
    """The callers that want a turn at `key`, in the order of their arrival.

    A caller joins the tables of all its keys at once. All tables then have the same order, so no two callers wait for
    each other. While the first caller waits at another key, a few later ones may pass it. Otherwise callers with
    overlapping keys would form one chain, and write one at a time.
    """

    _waiting: OrderedDict[Caller, None] = field(factory=OrderedDict)
    _new: OrderedDict[Caller, None] = field(factory=OrderedDict)
    _holder: Caller | None = None

    def join(self, caller: Caller) -> None:
        self._waiting[caller] = self._new[caller] = None

    def leave(self, caller: Caller) -> None:
        self._waiting.pop(caller, None)
        self._new.pop(caller, None)
        if self._holder is caller:
            self._holder = None

    def follow(self, key: bytes) -> None:
        if self._holder is not None:
            self.all.remove(self._holder)

    def step(self, now: float) -> bool:
        first = next(iter(self._waiting), None)
        if (holder := self._holder) is not None:
            ends_at = min(holder.ends_at, holder.dealt_at + (first.turn_timeout_s if first else inf))
            if ends_at <= now:
                self.all.remove(holder)
                return True
            self.all.wake(self, ends_at)
        elif first is None:
            self.all.close(self)
        elif ready := next(filter(_may_have_turn, islice(self._waiting, _PASSES_MAX)), None):
            self._grant(ready, now)
            return True
        if not self._new:
            return False
        self.all.tell_queued(self._new.popitem(last=False)[0])
        return True

    def is_free_for(self, caller: Caller) -> bool:
        first = next(iter(self._waiting))
        return self._holder is None and (first is caller or first.passes < _PASSES_MAX)

    def _grant(self, caller: Caller, now: float) -> None:
        has_rivals = caller.is_queued
        for table in caller.tables:
            assert isinstance(table, _KeyTable)
            next(iter(table._waiting)).passes += 1
            table.leave(caller)
            table._holder = caller
            has_rivals |= bool(table._waiting)
            self.all.due[table] = None
        self.all.grant(caller, now, [_GRANTED, has_rivals, self.all.pairs(caller.ask.keys + caller.ask.others)])


def _may_have_turn(caller: Caller) -> bool:
    return all(isinstance(table, _KeyTable) and table.is_free_for(caller) for table in caller.tables)


@define(eq=False, repr=False)
class Tables:
    """All callers at the leader. Call `step` while tables are `due`, but not while an entry is partly applied."""

    machine: StateMachine
    unix_time: Callable[[], float]
    callers: dict[int, Caller] = field(factory=dict)
    """The callers that wait or have a reservation, by their hands."""
    due: OrderedDict[_Table, None] = field(factory=OrderedDict)
    unused: OrderedDict[_Table, float] = field(factory=OrderedDict)
    """The tables of queues that have no callers, with the time since which that is so."""
    load: int = 0
    open: dict[tuple[bytes, bytes], _Table] = field(factory=dict)
    """All tables, by the interval that they follow."""
    _by_key: WatchIndex[_Table] = field(factory=WatchIndex)
    _timers: list[tuple[float, int, _Table]] = field(factory=list)
    _numbers: count[int] = field(factory=count)

    @property
    def wakes_at(self) -> float:
        """When `expire` next has something to do for a caller."""
        return self._timers[0][0] if self._timers else inf

    def add(self, caller: Caller) -> None:
        """Seat a caller, whose hand must be new or have been given up."""
        self.callers[caller.ask.hand] = caller
        is_turn = caller.ask.wanted == Wanted.TURN
        for key in caller.ask.keys:
            followed = key, b"" if is_turn else prefix_end(key)
            if (table := self.open.get(followed)) is None:
                table = self.open[followed] = _KeyTable(self, key) if is_turn else _QueueTable(self, key)
                self._by_key.add(*followed, table)
            caller.tables.append(table)
            table.join(caller)
            self.due[table] = None

    def give_up(self, hand: int) -> None:
        """End the wait or the reservation of a hand, if it has one."""
        if (caller := self.callers.get(hand)) is not None:
            self.remove(caller)
            if caller.dealt_at == inf:
                caller.answer([int(Dealt.ASK_AGAIN)])

    def follow(self, applied: ApplyResult) -> Steps[None]:
        """Tell the tables of an entry's changes. While tables are `open`, run this as the last slices of each entry."""
        keys_left = slice_keys()
        for change in applied.changes:
            for key in change.keys if isinstance(change, PutRun) else change.items[::4]:
                for table in self._by_key.match(key):
                    table.follow(key)
                    self.due[table] = None
                if not (keys_left := keys_left - 1):
                    keys_left = slice_keys()
                    yield

    def expire(self, now: float) -> None:
        """Make the tables due whose time has come, and close those of queues that nobody has used for long."""
        while self.wakes_at <= now:
            at, _, table = heappop(self._timers)
            if table.wakes_at == at:
                table.wakes_at = inf
                self.due[table] = None
        while self.unused:
            table, since = next(iter(self.unused.items()))
            if now < since + UNUSED_S and len(self.unused) <= _UNUSED_QUEUES_MAX:
                return
            self.close(table)

    def read_again(self) -> None:
        """Forget what is known of all queues, because the clock by which their items are due was corrected."""
        for table in self.open.values():
            if isinstance(table, _QueueTable):
                table.read_again()
                self.due[table] = None

    def clear(self) -> None:
        """Forget all callers without answering them."""
        for held in (self.callers, self.due, self.unused, self.open, self._timers):
            held.clear()
        self._by_key = WatchIndex()
        self.load = 0

    def step(self, now: float) -> None:
        """Do a little work for the table that has been due for the longest time."""
        table, _ = self.due.popitem(last=False)
        if table.step(now):
            self.due[table] = None

    # -- for the tables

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

    def wake(self, table: _Table, at: float) -> None:
        """Make a table due at the time `at`, unless it will be earlier."""
        if at < table.wakes_at:
            table.wakes_at = at
            heappush(self._timers, (at, next(self._numbers), table))
            if len(self._timers) > 2 * len(self.open) + _UNUSED_QUEUES_MAX:
                self._timers = sorted(timer for timer in self._timers if timer[2].wakes_at == timer[0])

    def close(self, table: _Table) -> None:
        """Forget a table that has no callers."""
        followed = table.key, b"" if isinstance(table, _KeyTable) else prefix_end(table.key)
        del self.open[followed]
        self._by_key.remove(*followed, table)
        self.due.pop(table, None)
        self.unused.pop(table, None)
        table.wakes_at = inf
