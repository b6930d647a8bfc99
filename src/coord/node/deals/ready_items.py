"""Knows which item of a queue is next. Pure. `protocol/queues/layout.py` describes the keys.

Items that came back from a claim go first, then retries whose delay is over, then the others in the order in which they
joined the queue. The claims are read once. Waiting and delayed items are read a few at a time, from the front. After
that, each change of the queue's keys is followed. So no deal costs more because a queue has many items.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from enum import Enum, auto
from heapq import heapify, heappop, heappush
from math import inf
from typing import Final, NamedTuple

from attrs import define, field

from coord.mvcc.index.key_index import CREATE, LEASE, MOD
from coord.mvcc.machine import StateMachine
from coord.mvcc.slicing import Steps, slice_keys
from coord.node.deals.items import Items
from coord.node.deals.oldest import FOUND_MAX, Oldest, Ranked
from coord.protocol.queues.layout import (
    DELAY_S_MAX,
    DELAYED,
    END,
    HELD_ITEM,
    HELD_OWNER,
    HELD_RECORD,
    ID_DIGITS,
    RECORDS,
    STOPS_MAX,
    delayed_id,
    due_time_s,
    is_id,
    put_time_s,
    record_of,
)
from coord.types import prefix_end

_CLOCK_ERROR_S: Final = 600.0
"""If an item's remaining wait exceeds its whole delay by more than this many seconds, its due time came from a wrong
clock, and it is treated as due (S50)."""
_READ_AHEAD: Final = 32
_DELAYED_MIN: Final = 8
"""At least this many delayed items are known, so that a retry is noticed behind a few other items that are due."""
_STALE_MAX: Final = 16
"""A client deletes at most this many left-over keys at once, because a transaction has a limit on its operations."""
_STALE_AGAIN_S: Final = 10.0
"""A left-over key is given out again after this long, because the client that was to delete it may have died."""
_ALL: Final[Ranked] = (inf, b"")


class Busy(Enum):
    """The result of `ReadyItems.first` after it has done a slice of work, and must be called again."""

    BUSY = auto()


BUSY: Final = Busy.BUSY


class Found(NamedTuple):
    """A free item, and the value of its record, which is empty if it has none."""

    key: bytes
    record: bytes
    owner: bytes
    """The key that a worker creates to claim the item."""


@define(eq=False)
class _Line:
    """Keys in the order of their ranks."""

    ranks: dict[bytes, Ranked] = field(factory=dict)
    """Delete a key from here to remove it from the line."""
    _heap: list[Ranked] = field(factory=list)

    def add(self, rank: float, key: bytes) -> None:
        if len(self._heap) > 2 * len(self.ranks) + _READ_AHEAD:
            self._heap = list(self.ranks.values())
            heapify(self._heap)
        self.ranks[key] = ranked = rank, key
        heappush(self._heap, ranked)

    def first(self) -> Ranked:
        """Return the lowest rank with its key, or `_ALL` if the line is empty."""
        heap = self._heap
        while heap and self.ranks.get(heap[0][1]) is not heap[0]:
            heappop(heap)
        return heap[0] if heap else _ALL


@define(eq=False)
class ReadyItems:
    """The free items at the front of one queue. Call no method but `follow` while an entry is partly applied."""

    machine: StateMachine
    prefix: bytes
    unix_time: Callable[[], float]
    reserved: Collection[bytes]
    """The keys of the items that are dealt. They are not ready until `offer` brings them back."""
    _urgent: _Line = field(factory=_Line)
    """The items that came back, by age, followed by those that a wrong clock has delayed."""
    _retries: _Line = field(factory=_Line)
    _delayed: _Line = field(factory=_Line)
    _waiting: _Line = field(factory=_Line)
    _lines: tuple[_Line, ...] = field(init=False)
    _waiting_until: Ranked = (0, b"")
    """All waiting items up to this one are known."""
    _delayed_until: bytes = DELAYED
    """All items with a delayed id below this one are known."""
    _fences: dict[bytes, int] = field(factory=dict)
    _owners: dict[int, bytes] = field(factory=dict)
    """The keys of the live owners, by their create revisions. `_fences` is the reverse."""
    _blocked: dict[bytes, set[bytes]] = field(factory=dict)
    """For a key, the items that no worker can take while that key is as it is."""
    _stale: _Line = field(factory=_Line)
    """Left-over keys, by the time from which they may be deleted. The record of a delayed item stays until it is due,
    in case a copy writes the item later than its record."""
    items: Items = field(init=False)
    _oldest: Oldest = field(init=False)
    _reading: Steps[None] | None = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._lines = self._urgent, self._retries, self._delayed, self._waiting
        self.items = Items(self.machine, self.prefix)
        self._oldest = Oldest(self.machine.index, self.prefix, self.items.has_id)
        self._reading = self._read_claims()

    @property
    def due_at(self) -> float:
        """The Unix time at which the first delayed item is due."""
        return min(self._retries.first(), self._delayed.first())[0]

    def first(self) -> Found | Busy | None:
        """Remove the next ready item, and return it. Return None if there is none."""
        if self._reading is None:
            if len(self._retries.ranks) + len(self._delayed.ranks) < _DELAYED_MIN and self._delayed_until != END:
                self._reading = self._read_delayed()
            elif (oldest := self._waiting.first()) > self._waiting_until:
                self._reading = self._read_waiting()
            else:
                return self._pick(oldest[1])
        if next(self._reading, self) is self:
            self._reading = None
        return BUSY

    def find(self, key: bytes) -> Found:
        """Return the record and the owner's key of the item at `key`."""
        prefix = self.prefix
        item_id = key[-ID_DIGITS:]
        record = b"" if key == prefix + item_id else self.items.value(prefix + HELD_RECORD + item_id)
        if not record and item_id >= DELAYED:
            # A claim of release 0.4 has left the record of a delayed item where it was.
            record = self.items.value(prefix + RECORDS + item_id)
        stored = record_of(item_id, record)
        if key == prefix + item_id and not stored.delay_s:
            # This item was set aside. Its record counts its attempts in the queue that it came from.
            return Found(key, b"", prefix + HELD_OWNER + item_id)
        return Found(key, record, prefix + HELD_OWNER + stored.first_id.encode())

    def take_stale(self) -> list[bytes]:
        """Return some keys that should be deleted: owners without a lease, and records without an item."""
        found: list[bytes] = []
        while self._stale.ranks and len(found) < _STALE_MAX and (first := self._stale.first())[0] <= self.unix_time():
            del self._stale.ranks[first[1]]
            found += filter(self._is_stale, [first[1]])
        for key in found:
            self._stale.add(self.unix_time() + _STALE_AGAIN_S, key)
        return found

    def follow(self, key: bytes) -> None:
        """Take note of a key below the queue's prefix that has changed, or that is read for the first time."""
        prefix = self.prefix
        name = key[len(prefix) :]
        item_id = name[-ID_DIGITS:]
        kind = name[:-ID_DIGITS]
        if name.startswith(HELD_OWNER):
            self._owners.pop(self._fences.pop(key, 0), None)
            if (state := self.machine.index.state(key)) and state[LEASE]:
                self._fences[key] = state[CREATE]
                self._owners[state[CREATE]] = key
            elif state:
                self._stale.add(0, key)
        elif kind in (b"", HELD_ITEM, HELD_RECORD, RECORDS) and is_id(item_id):
            if kind in (HELD_ITEM, HELD_RECORD) and self._is_stale(record := prefix + HELD_RECORD + item_id):
                self._stale.add(0, record)
            if item_id >= DELAYED and kind != HELD_RECORD:
                self._follow_delayed(item_id)
            if kind == HELD_ITEM or (not kind and item_id < DELAYED):
                self.offer(key)
        for blocked in self._blocked.pop(key, ()):
            self.offer(blocked)

    def offer(self, key: bytes) -> None:
        """Put the item at `key` at its place in the order, or forget it if it has gone or is reserved."""
        for line in self._lines:
            line.ranks.pop(key, None)
        state = self.machine.index.state(key)
        # The keys of a lock's contenders can look like items, but have a lease.
        if state is None or state[LEASE] or key in self.reserved:
            return
        item_id = key[-ID_DIGITS:]
        if key != self.prefix + item_id:
            # A worker takes an item by writing it and its owner's key in one revision.
            if owner := self._owners.get(state[MOD]):
                self._blocked.setdefault(owner, set()).add(key)
            else:
                self._urgent.add(state[CREATE], key)
        elif item_id >= DELAYED:
            self._offer_delayed(key, state[CREATE])
        elif self.items.has_id(key) and (state[CREATE], key) <= self._waiting_until:
            self._waiting.add(state[CREATE], key)
            if len(self._waiting.ranks) > FOUND_MAX and self._waiting_until == _ALL:
                self._waiting_until = state[CREATE], b""

    def _offer_delayed(self, key: bytes, create_revision: int) -> None:
        item_id = key[-ID_DIGITS:]
        record = record_of(item_id, self.find(key).record)
        due_s = due_time_s(item_id)
        if not record.delay_s:
            self._waiting.add(create_revision, key)  # a random id of release 0.4 can look like a delayed one
        elif not due_s - self.unix_time() <= min(record.delay_s, DELAY_S_MAX) + _CLOCK_ERROR_S:
            self._urgent.add(inf, key)
        else:
            (self._retries if record.attempts and record.stops < STOPS_MAX else self._delayed).add(due_s, key)

    def _follow_delayed(self, item_id: bytes) -> None:
        key = self.prefix + item_id
        if self._is_stale(record := self.prefix + RECORDS + item_id):
            self._stale.add(due_time_s(item_id), record)
        if len(self._retries.ranks) + len(self._delayed.ranks) > FOUND_MAX and self._reading is None:
            self._retries.ranks.clear()
            self._delayed.ranks.clear()
            self._delayed_until = DELAYED
        is_far_back = self._delayed_until <= item_id < self._latest_id()
        if not is_far_back or any(key in line.ranks for line in self._lines):
            self.offer(key)

    def _latest_id(self) -> bytes:
        """Return the id from which on no right clock can have delayed an item."""
        return delayed_id(self.unix_time() + DELAY_S_MAX + _CLOCK_ERROR_S)

    def _pick(self, oldest: bytes) -> Found | Busy | None:
        line = self._urgent if self._urgent.ranks else self._line_that_is_due(oldest)
        if not (key := line.first()[1]):
            return None
        del line.ranks[key]
        found = self.find(key)
        if blocker := self._blocker_of(found):
            self._blocked.setdefault(blocker, set()).add(key)
            return BUSY
        return found

    def _blocker_of(self, found: Found) -> bytes:
        """Return the key that shows that a worker has this item, or nothing.

        S51: a revert or an import may have brought back an item on which a worker is still working.
        """
        held = self.prefix + HELD_ITEM + found.key[-ID_DIGITS:]
        if (state := self.machine.index.state(held)) and (found.key != held or state[MOD] in self._owners):
            return held if found.key != held else self._owners[state[MOD]]
        return found.owner if found.owner in self._fences else b""

    def _line_that_is_due(self, oldest: bytes) -> _Line:
        if not (self._retries.ranks or self._delayed.ranks):
            return self._waiting
        now_s = self.unix_time()
        if self._retries.first()[0] <= now_s:
            return self._retries
        # A delayed put joins the end of the queue at its due time. Otherwise a stream of them would starve the others.
        due_s = self._delayed.first()[0]
        put_s = put_time_s(oldest[-ID_DIGITS:])
        stands_behind = put_s is not None and max(put_s, now_s - DELAY_S_MAX) < due_s
        return self._delayed if due_s <= now_s and not stands_behind else self._waiting

    def _is_stale(self, key: bytes) -> bool:
        state_of = self.machine.index.state
        if (state := state_of(key)) is None:
            return False
        prefix = self.prefix
        if key.startswith(prefix + HELD_OWNER):
            return not state[LEASE]  # S51: a copy of an owner's key would never expire
        item_id = key[-ID_DIGITS:]
        is_waiting = key == prefix + RECORDS + item_id and state_of(prefix + item_id)
        return not (is_waiting or state_of(prefix + HELD_ITEM + item_id))

    # -- reading the index

    def _read_claims(self) -> Steps[None]:
        for kind in (HELD_OWNER, HELD_ITEM, HELD_RECORD):
            yield from self._read(kind, prefix_end(kind))
        yield from self._read(self._latest_id(), END)

    def _read_delayed(self) -> Steps[None]:
        prefix = self.prefix
        start = self._delayed_until
        keys = self.machine.index.keys.slice(prefix + start, prefix + END, _READ_AHEAD + 1)
        end = self._delayed_until = keys[-1][len(prefix) :] if len(keys) > _READ_AHEAD else END
        yield from self._read(start, end)
        yield from self._read(RECORDS + start, RECORDS + end)

    def _read_waiting(self) -> Steps[None]:
        # Until the search has ended, `follow` collects the items that are put meanwhile.
        known, self._waiting_until = self._waiting_until, _ALL
        count = 2 * len(self.reserved) + _READ_AHEAD
        found, is_all = yield from self._oldest.after(known, count, self.machine.revision)
        if not is_all:
            self._waiting_until = found[-1]
        for _, key in found:
            self.offer(key)

    def _read(self, start: bytes, end: bytes) -> Steps[None]:
        start = self.prefix + start
        while keys := self.machine.index.keys.slice(start, self.prefix + end, slice_keys()):
            for key in keys:
                self.follow(key)
            start = keys[-1] + b"\0"
            yield
