"""Finds the items of a queue by their first ids. Pure.

Delaying an item changes its key, and only its record has the first id. So the first search for such an item reads all
records, and the table then keeps its map up to date for a while.
"""
# ruff: noqa: D102  # `Table` documents the methods.

from __future__ import annotations

from collections import OrderedDict
from math import inf
from typing import Any, Final

from attrs import define, field

from coord.mvcc.index.key_index import LEASE, MOD
from coord.mvcc.slicing import Steps, slice_keys
from coord.node.deals.items import Items
from coord.node.deals.table import GRANTED, Caller, Table
from coord.protocol.queues.deals import Place
from coord.protocol.queues.layout import (
    DELAYED,
    HELD_ITEM,
    HELD_OWNER,
    HELD_RECORD,
    ID_DIGITS,
    RECORDS,
    SET_ASIDE,
    first_id_in,
    is_id,
)
from coord.types import prefix_end

KEPT_S: Final = 3_600.0
_KEPT_FROM_ITEMS: Final = 64
"""A smaller map is not worth keeping."""
_ITEM_OF: Final = {RECORDS: b"", HELD_RECORD: HELD_ITEM}
"""Where an item is, by where its record is."""


@define(eq=False, repr=False)
class ItemLookup(Table):
    """The callers that look for items of the queue whose prefix is `key`."""

    _callers: OrderedDict[Caller, None] = field(factory=OrderedDict)
    _items: Items = field(init=False)
    _first_ids: dict[bytes, bytes] = field(factory=dict)
    """The first ids in the records that have delayed ids, by the ends of their keys. `_records` is the reverse."""
    _records: dict[bytes, bytes] = field(factory=dict)
    _reading: Steps[None] | None = field(init=False)
    _kept_until: float = -inf

    def __attrs_post_init__(self) -> None:
        self._items = Items(self.all.machine, self.key)
        self._reading = self._read()

    def intervals(self) -> list[tuple[bytes, bytes]]:
        return [(self.key + kind + DELAYED, prefix_end(self.key + kind + DELAYED)) for kind in _ITEM_OF]

    def join(self, caller: Caller) -> None:
        self._callers[caller] = None
        self._items = Items(self.all.machine, self.key)

    def leave(self, caller: Caller) -> None:
        del self._callers[caller]

    def follow(self, key: bytes) -> None:
        end = key[len(self.key) :]
        if self._records.get(before := self._first_ids.pop(end, b"")) == end:
            del self._records[before]
        if end[:-ID_DIGITS] in _ITEM_OF and (first_id := first_id_in(self._items.value(key))):
            self._first_ids[end] = first_id
            self._records[first_id] = end

    def step(self, now: float) -> bool:
        if not self._callers:
            if now < self._kept_until and len(self._first_ids) >= _KEPT_FROM_ITEMS:
                self.all.wake(self, self._kept_until)
            else:
                self.all.close(self)
            return False
        self._kept_until = now + KEPT_S
        caller = next(iter(self._callers))
        places = [self._place(key[len(self.key) :]) for key in caller.ask.others]
        if self._reading is None or all(place[0] != Place.GONE for place in places):
            self.all.end(caller, [GRANTED, places])
        elif next(self._reading, self) is self:
            self._reading = None
        else:
            self._callers.move_to_end(caller)
        return True

    def _place(self, first_id: bytes) -> list[Any]:
        prefix = self.key
        if not is_id(first_id):
            return [int(Place.GONE), b"", 0, b""]
        state_of = self.all.machine.index.state
        shown = self._items.shown(first_id)
        if (owner := state_of(prefix + HELD_OWNER + first_id)) and owner[LEASE]:
            return [int(Place.RUNNING), HELD_ITEM + first_id, 0, shown[ID_DIGITS:]]
        ends = [HELD_ITEM + first_id, first_id * self._items.has_id(prefix + first_id)]
        for record in (RECORDS + shown[:ID_DIGITS], self._records.get(first_id, RECORDS)):
            if first_id_in(self._items.value(prefix + record)) == first_id:
                ends.append(_ITEM_OF.get(record[:-ID_DIGITS], b"") + record[-ID_DIGITS:])
        for end in filter(None, [*ends, aside := SET_ASIDE + first_id]):
            if (state := state_of(prefix + end)) and not state[LEASE]:
                return [int(Place.SET_ASIDE if end is aside else Place.FREE), end, state[MOD], shown[ID_DIGITS:]]
        return [int(Place.GONE), b"", 0, shown[ID_DIGITS:]]

    def _read(self) -> Steps[None]:
        for first, end in self.intervals():
            start = first
            while keys := self.all.machine.index.keys.slice(start, end, slice_keys()):
                for key in keys:
                    self.follow(key)
                start = keys[-1] + b"\0"
                yield
