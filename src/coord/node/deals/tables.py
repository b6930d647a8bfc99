"""Matches the callers that wait at the leader with the items of queues, and with turns at keys. Pure.

Each queue and each key that somebody asks for has a table. What a caller is dealt stays reserved until its keys change,
the caller asks again or gives it back, or its time is over.
"""

from __future__ import annotations

from heapq import heappop
from math import inf
from typing import Final

from attrs import define

from coord.mvcc.apply_result import ApplyResult, PutRun
from coord.mvcc.index.watch_index import WatchIndex
from coord.mvcc.slicing import Steps, slice_keys
from coord.node.deals.item_lookup import ItemLookup
from coord.node.deals.key_table import KeyTable
from coord.node.deals.queue_table import QueueTable
from coord.node.deals.table import Caller, Seating, Table
from coord.protocol.queues.deals import Dealt, Wanted

_UNUSED_QUEUES_MAX: Final = 1_024
UNUSED_S: Final = 10.0
"""A queue's table is kept this long without callers, so that busy workers do not have all claims read again."""
_KINDS: Final[dict[int, type[Table]]] = {Wanted.TURN: KeyTable, Wanted.PLACES: ItemLookup}


@define(eq=False, repr=False)
class Tables(Seating):
    """All callers at the leader. Call `step` while tables are `due`, but not while an entry is partly applied."""

    @property
    def wakes_at(self) -> float:
        """When `expire` next has something to do for a caller."""
        return self._timers[0][0] if self._timers else inf

    def add(self, caller: Caller) -> None:
        """Seat a caller, whose hand must be new or have been given up."""
        self.callers[caller.ask.hand] = caller
        kind = _KINDS.get(caller.ask.wanted, QueueTable)
        for key in caller.ask.keys:
            if (table := self.open.get((key, kind))) is None:
                table = self.open[key, kind] = kind(self, key)
                for followed in table.intervals():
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
            if isinstance(table, QueueTable):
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
