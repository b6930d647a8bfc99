"""Gives the callers that want to update a key one turn after the other. Pure."""
# ruff: noqa: D102  # `Table` documents the methods.

from __future__ import annotations

from collections import OrderedDict
from itertools import islice
from math import inf
from typing import Final

from attrs import define, field

from coord.node.deals.table import GRANTED, Caller, Table

_PASSES_MAX: Final = 16


@define(eq=False, repr=False)
class KeyTable(Table):
    """The callers that want a turn at `key`, in the order of their arrival.

    A caller joins the tables of all its keys at once. All tables then have the same order, so no two callers wait for
    each other. While the first caller waits at another key, a few later ones may pass it. Otherwise callers with
    overlapping keys would form one chain, and write one at a time.
    """

    _waiting: OrderedDict[Caller, None] = field(factory=OrderedDict)
    _new: OrderedDict[Caller, None] = field(factory=OrderedDict)
    _holder: Caller | None = None

    def intervals(self) -> list[tuple[bytes, bytes]]:
        return [(self.key, b"")]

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
            assert isinstance(table, KeyTable)
            next(iter(table._waiting)).passes += 1
            table.leave(caller)
            table._holder = caller
            has_rivals |= bool(table._waiting)
            self.all.due[table] = None
        self.all.grant(caller, now, [GRANTED, has_rivals, self.all.pairs(caller.ask.keys + caller.ask.others)])


def _may_have_turn(caller: Caller) -> bool:
    return all(isinstance(table, KeyTable) and table.is_free_for(caller) for table in caller.tables)
