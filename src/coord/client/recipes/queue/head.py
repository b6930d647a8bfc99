"""Finds the next items of a queue. The steps are generators that do no I/O themselves.

Items that came back from a claim go first, then items whose delay is over, then the oldest. No read grows with the
number of items that are waiting, delayed or set aside. The keys of claimed items are listed, but if there are many,
most searches only count them.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from attrs import define, evolve, field, frozen

from coord.client import op, requests
from coord.client.recipes.queue.memory import Ask, QueueState
from coord.client.requests import RangeOptions
from coord.client.responses import RangeResponse, ranges_of
from coord.client.steps import AwaitChange, Steps
from coord.client.txn import Operation, create_revision, mod_revision
from coord.client.work_keys.queue_keys import (
    DELAY_S_MAX,
    DELAYED,
    END,
    FIRST,
    HELD_ITEM,
    HELD_OWNER,
    HELD_RECORD,
    RECORDS,
    STOPS_MAX,
    Record,
    by_creation,
    delayed_id,
    due_time_s,
    get_oldest,
    id_of,
    is_item,
    oldest_of,
    put_time_s,
    record_of,
    returned_of,
    waiting_intervals,
)
from coord.errors import ApiError, Compacted, Kind
from coord.types import KeyValue, prefix_end

_LOOK_AGAIN_S: Final = 10.0
"""While the queue has items that cannot be taken yet, such as delayed ones, read it again at least this often. The
leader's clock may be corrected in the meantime."""
_CLOCK_ERROR_S: Final = 600.0
"""If an item's remaining wait exceeds its whole delay by more than this many seconds, its due time came from a wrong
clock, and it is treated as due."""
_CLAIMS_LISTED: Final = 8
_COUNTED_S: Final = 1.0
"""With more than `_CLAIMS_LISTED` claimed items, their keys are listed only once in this many seconds. In between they
are only counted, unless the numbers of held items and of owner keys differ. Counting alone is not enough: an owner key
left by a copy or a revert can make the numbers match, and hide an item whose worker has gone."""
_LOADED_MAX: Final = 16
"""Items with a record take three operations each to read, and a transaction has a limit on its operations."""
_RECORDS_READ: Final = 8
_REPAIRS_MAX: Final = 16


@frozen
class Stored:
    """A queue item as it was read from the store: its key and value, and its record of attempts."""

    kv: KeyValue
    record: Record
    is_held: bool = False

    @property
    def has_record(self) -> bool:
        """True if the item's record of attempts was read from the store, and is not just the default for a new item.

        Every stored record has a nonzero `version` (for a claimed item) or a nonzero `delay_s` (for a delayed one).
        """
        return bool(self.record.version or self.record.delay_s)

    @property
    def owner(self) -> bytes:
        """The key that a worker puts to claim this item, relative to the queue's prefix.

        It is named after the item's original id, so an item can never have two owners (S51).
        """
        return HELD_OWNER + self.record.first_id.encode()


@frozen
class Head:
    """The result of reading the front of a queue at one revision: the first items that can be taken."""

    items: list[Stored]
    repairs: list[Operation]
    """Writes that clean up stale keys left by copy tools and by workers of 0.4. They are conditional, and so safe to
    apply at any later time."""
    change: AwaitChange
    """The watch step to wait on before reading again, if `items` is empty."""


def read_head(
    state: QueueState, prefix: bytes, ask: Ask, count: int, may_take: Callable[[Stored], bool] = lambda _: True
) -> Steps[Head]:
    """Read the front of the queue, and return up to `count` items that are due and that no worker holds."""
    passed: set[bytes] = set()
    while True:
        try:
            if (head := (yield from _Search(state, prefix, ask, count, may_take, passed).run())) is not None:
                return head
        except Compacted:
            continue
        except ApiError as error:
            if count == 1 or error.kind not in (Kind.ANSWER_TOO_LARGE, Kind.TOO_MANY_OPS):
                raise
            count = 1


@define
class _Search:
    state: QueueState
    prefix: bytes
    ask: Ask
    count: int
    may_take: Callable[[Stored], bool]
    passed: set[bytes]
    """The keys to skip, because they are not items or cannot be taken. The set is kept across searches, so that the
    next search reads past them."""
    _revision: int = 0
    _wait_s: float = math.inf
    _repairs: list[Operation] = field(factory=list)

    @property
    def _loaded(self) -> int:
        return min(self.count, _LOADED_MAX)

    def run(self) -> Steps[Head | None]:
        """Search once for the first free items. Return None if the result is inconclusive, and needs another search."""
        prefix = self.prefix
        passed_before = len(self.passed)
        in_order = self.state.in_order
        limit = self.count + 2 * passed_before
        only_counts = in_order.has(prefix, self.state.clock())
        claims: RangeOptions = {"prefix": True, "keys_only": True, "count_only": only_counts}
        *pages, delayed, records, held, owners, held_records = yield from self._read(
            *(get_oldest(*one, limit, keys_only=bool(passed_before)) for one in waiting_intervals(prefix, self.passed)),
            op.get(prefix + DELAYED, range_end=prefix + END, count_only=True),
            op.get(prefix + RECORDS + DELAYED, prefix=True, limit=limit + _RECORDS_READ),
            *(op.get(prefix + kind, **claims) for kind in (HELD_ITEM, HELD_OWNER, HELD_RECORD)),
        )
        waiting = oldest_of(pages, limit)
        if only_counts:
            if held.count != owners.count:
                in_order.keep(prefix, self.state.clock(), 0)
                return None
            self._wait_s = _COUNTED_S
        held_ids = {id_of(kv) for kv in held.kvs}
        returned = returned_of(prefix, held, owners)
        self._repairs += [_remove(kv) for kv in owners.kvs if not kv.lease]
        self._repairs += [_remove(kv) for kv in held_records.kvs if id_of(kv) not in held_ids]
        found = self._unpassed(returned, prefix + HELD_ITEM)
        if not found and (delayed.count or records.kvs):
            found = yield from self._among_delayed(records, waiting, limit)
        if found or passed_before:
            items = yield from self._load((found or self._unpassed(waiting, prefix))[: self._loaded])
        else:
            items = [Stored(kv, record_of(id_of(kv))) for kv in self._unpassed(waiting, prefix)]
        # S51: skip items that a worker is still processing. A revert or an import may have put such an item back among
        # the waiting ones.
        owned = {kv.key for kv in owners.kvs if kv.lease}
        for item in items:
            is_twice = not item.is_held and id_of(item.kv) in held_ids
            if is_twice or prefix + item.owner in owned or not self.may_take(item):
                self.passed.add(item.kv.key)
        items = [item for item in items if item.kv.key not in self.passed]
        if not items and len(self.passed) > passed_before:
            return None
        if _CLAIMS_LISTED < len(held.kvs) == owners.count and not (returned or self._repairs or self.passed):
            in_order.keep(prefix, self.state.clock(), _COUNTED_S)
        wait_s = min(self._wait_s, _LOOK_AGAIN_S) if self.passed or delayed.count else self._wait_s
        change = AwaitChange(prefix + FIRST, self._revision + 1, prefix_end(prefix + HELD_OWNER), timeout_s=wait_s)
        return Head(items, self._repairs[:_REPAIRS_MAX], change)

    def _among_delayed(self, records: RangeResponse, waiting: list[KeyValue], limit: int) -> Steps[list[KeyValue]]:
        """Return the queue's delayed items whose delay is over.

        Delayed items have ids that start with `ffff`, but an ordinary item can have such an id too. If no delayed item
        is due and there are such ordinary items, return them together with the `waiting` ones, oldest first. Otherwise
        return an empty list.
        """
        prefix = self.prefix
        revision = self._revision
        now_s = yield from self.state.now_s(prefix, self.ask)
        listed = self._unpassed(records.kvs, prefix + RECORDS)
        due = [kv for kv in listed if prefix + id_of(kv) not in self.passed and self._is_due(kv, now_s)]
        oldest = self._unpassed(waiting, prefix)
        if oldest and (put_s := put_time_s(id_of(oldest[0]))) is not None:
            due = [kv for kv in due if not _stands_behind(kv, put_s, now_s)]
        due = due[: self._loaded + _RECORDS_READ]
        # The ids of delayed items start with `ffff` and encode when they are due. Also look in that id range for items
        # that are not really delayed: a random id from release 0.4 can start with `ffff` too, and a wrong clock can
        # produce any due time.
        first_id = id_of(listed[0]) if listed else END
        last_id = delayed_id(now_s + DELAY_S_MAX + _CLOCK_ERROR_S)
        before, beyond, *pages = yield from self._read(
            get_oldest(prefix + DELAYED, prefix + min(first_id, last_id), limit, keys_only=True, revision=revision),
            get_oldest(prefix + last_id, prefix + END, limit, keys_only=True, revision=revision),
            *(op.get(prefix + id_of(kv), keys_only=True, revision=revision) for kv in due),
        )
        for record, page in zip(due, pages, strict=True):
            if not page.kvs:
                # The delayed item is gone but the record of its delay and attempts remains, so a worker of an older
                # release has taken the item. If that worker still holds it, move the record under `held/`, so that the
                # attempts still count if the item returns to the queue. Otherwise just delete the record.
                is_held = create_revision(prefix + HELD_ITEM + id_of(record)) > 0
                keep = op.txn(when=[is_held], then=[op.put(prefix + HELD_RECORD + id_of(record), record.value)])
                self._repairs.append(_remove(record, keep))
        if found := self._unpassed([kv for page in pages for kv in page.kvs], prefix):
            return found
        others = self._unpassed([*before.kvs, *beyond.kvs], prefix)
        return sorted(others + oldest, key=by_creation) if others else []

    def _is_due(self, record: KeyValue, now_s: float) -> bool:
        left_s = due_time_s(id_of(record)) - now_s
        if not 0 < left_s <= record_of(id_of(record), record).delay_s + _CLOCK_ERROR_S:
            return True
        self._wait_s = min(self._wait_s, left_s)
        return False

    def _load(self, found: list[KeyValue]) -> Steps[list[Stored]]:
        if not found:
            return []
        prefix = self.prefix
        keys = [key for kv in found for key in (kv.key, prefix + HELD_RECORD + id_of(kv), prefix + RECORDS + id_of(kv))]
        pages = yield from self._read(*(op.get(key, revision=self._revision) for key in keys))
        items = []
        for value, of_held, of_delayed in zip(pages[::3], pages[1::3], pages[2::3], strict=True):
            kv = value.kvs[0]
            item_id = id_of(value.kvs[0])
            if kv.key == prefix + HELD_ITEM + item_id:
                record = record_of(item_id, *of_held.kvs, *of_delayed.kvs)
                attempts = record.attempts + max(kv.version - record.version, 0)
                items.append(Stored(kv, evolve(record, attempts=attempts), is_held=True))
            else:
                # Use the waiting item's stored record of attempts only if the item was delayed. An item that was moved
                # to the set-aside queue after its last attempt also has a record, but that counts its attempts in the
                # queue that it came from.
                record = record_of(item_id, *of_delayed.kvs)
                items.append(Stored(kv, record if record.delay_s else record_of(item_id)))
        return items

    def _unpassed(self, found: list[KeyValue], prefix: bytes) -> list[KeyValue]:
        self.passed.update(kv.key for kv in found if not is_item(kv, prefix))
        return [kv for kv in found if kv.key not in self.passed]

    def _read(self, *gets: Operation) -> Steps[list[RangeResponse]]:
        answer = yield from self.ask(requests.txn([], gets, []))
        self._revision = self._revision or answer.header.revision
        return ranges_of(answer)


def _stands_behind(record: KeyValue, put_s: float, now_s: float) -> bool:
    """Return whether a delayed item that is due must still wait behind the ordinary item that was put at `put_s`.

    A delayed put joins the end of the queue at its due time, because otherwise a stream of them would starve the other
    items. A retry of a failed item goes first.
    """
    due_s = due_time_s(id_of(record))
    stored = record_of(id_of(record), record)
    is_retry = stored.attempts and stored.stops < STOPS_MAX
    return not is_retry and max(put_s, now_s - DELAY_S_MAX) < due_s <= now_s


def _remove(kv: KeyValue, *also: Operation) -> Operation:
    return op.txn(when=[mod_revision(kv.key) == kv.mod_revision], then=[op.delete(kv.key), *also])
