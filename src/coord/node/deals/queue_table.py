"""Gives each worker of a queue a different item. Pure."""
# ruff: noqa: D102  # `Table` documents the methods.

from __future__ import annotations

from collections import OrderedDict
from itertools import islice
from typing import Final

from attrs import define, field

from coord.limits import KIB
from coord.mvcc.index.key_index import LEASE, MOD
from coord.node.deals.ready_items import BUSY, Found, ReadyItems
from coord.node.deals.table import GRANTED, Caller, Table
from coord.protocol.queues.deals import Dealt, Wanted
from coord.protocol.queues.layout import ID_DIGITS, markers_of
from coord.types import prefix_end

_RESERVED_MAX: Final = 1_024
"""The most items of one queue that are dealt and not yet taken. Each search has to read past them."""


@define(eq=False, repr=False)
class QueueTable(Table):
    """The workers of the queue whose prefix is `key`."""

    ready: ReadyItems = field(init=False)
    _clients: OrderedDict[tuple[int, int], OrderedDict[Caller, None]] = field(factory=OrderedDict)
    """The waiting callers of each connection. Connections are served in rotation, which spreads the work over hosts,
    and keeps a frozen process with many workers from delaying an item more than once in each round."""
    _new: OrderedDict[Caller, None] = field(factory=OrderedDict)
    """Those of the waiting callers that have had no reply yet."""
    _hurried: OrderedDict[Caller, None] = field(factory=OrderedDict)
    _reserved: OrderedDict[bytes, Caller] = field(factory=OrderedDict)
    _returning: list[bytes] = field(factory=list)
    """The items that go back to the ready ones before the next deal."""
    _misses: int = 0
    """How many reservations have run out since a worker last took an item."""

    def __attrs_post_init__(self) -> None:
        self.read_again()

    def read_again(self) -> None:
        self.ready = ReadyItems(self.all.machine, self.key, self.all.unix_time, self._reserved)

    def intervals(self) -> list[tuple[bytes, bytes]]:
        return [(self.key, prefix_end(self.key)), *((beside, b"") for beside in markers_of(self.key)[1:])]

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
        if key in self.ready.items.markers:
            self.read_again()
        else:
            self.ready.follow(key)

    def step(self, now: float) -> bool:
        if self._reserved and (oldest := next(iter(self._reserved.values()))).ends_at <= now:
            self._misses += 1
            self.all.remove(oldest)
        elif self._hurried:
            self._serve_hurried(next(iter(self._hurried)), now)
        elif not (self._clients and self._serve_waiting(now)):
            if self._new:
                if not self._report_foreign_key(caller := next(iter(self._new))):
                    del self._new[caller]
                    self.all.tell_queued(caller)
                return True
            self._rest(now)
            return False
        return True

    def _offer_returning(self) -> None:
        while self._returning:
            self.ready.offer(self._returning.pop())

    def _serve_hurried(self, caller: Caller, now: float) -> None:
        if self._report_foreign_key(caller) or self._serve_stale(caller):
            return
        self._offer_returning()
        skipped = set(caller.ask.others)
        while isinstance(found := self.ready.first(), Found) and found.key in skipped:
            self._returning.append(found.key)
        if found is BUSY:
            return
        # The worker for which an item is reserved may be slow or dead, so let this one race for it.
        if found is None and (key := next((key for key in self._reserved if key not in skipped), None)):
            self.all.remove(self._reserved[key])
            found = self.ready.find(key)
        if found is None:
            self.all.end(caller, [int(Dealt.NO_ITEM)])
        else:
            self._serve(caller, found, now)

    def _serve_waiting(self, now: float) -> bool:
        client, callers = next(iter(self._clients.items()))
        if self._report_foreign_key(caller := next(iter(callers))) or self._serve_stale(caller):
            return True
        self._offer_returning()
        if len(self._reserved) >= _RESERVED_MAX or (found := self.ready.first()) is None:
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
        result = [GRANTED, found.key[len(self.key) :], item, found.record]
        name = self.ready.items.shown(found.owner[-ID_DIGITS:])[ID_DIGITS:]
        self.all.grant(caller, now, [*result, name * caller.sees_names])
        # A frozen host may have many connections. So that each does not delay the item in turn, ever more of them race.
        if self._misses > 1:
            for client, callers in list(islice(self._clients.items(), 4 ** min(self._misses, 4))):
                self._clients.move_to_end(client)
                rival = next(iter(callers))
                self.all.end(rival, [*result, name * rival.sees_names])

    def _report_foreign_key(self, caller: Caller) -> bool:
        """Tell a caller of a key that may be an item of release 0.4, and return whether there is one to tell of."""
        items = self.ready.items
        if not (key := items.foreign) or (caller.ask.is_warned and items.has_marker):
            return False
        if (state := self.all.machine.index.state(key)) and not state[LEASE]:
            self.all.end(caller, [int(Dealt.FOREIGN_KEY), key, items.has_marker])
        else:
            self.read_again()  # there may be others
        return True

    def _serve_stale(self, caller: Caller, owner: bytes = b"") -> bool:
        """Give a caller left-over keys to delete, and return whether there are any.

        `owner` is the owner's key of a free item. If that exists, it has no lease, and is in the way of a claim.
        """
        state_of = self.all.machine.index.state
        keys = [owner] if owner else self.ready.take_stale()
        if listed := [[key[len(self.key) :], state[MOD]] for key in keys if (state := state_of(key))]:
            self.all.end(caller, [int(Dealt.STALE_KEYS), listed])
        return bool(listed)

    def _rest(self, now: float) -> None:
        if self._reserved:
            self.all.wake(self, next(iter(self._reserved.values())).ends_at)
        if self._clients and len(self._reserved) < _RESERVED_MAX:
            self.all.wake(self, now + max(self.ready.due_at - self.all.unix_time(), 0.001))
        if not (self._clients or self._reserved):
            self.all.unused.setdefault(self, now)
            if len(self.key) > KIB:  # a table has several copies of its prefix
                self.all.close(self)
