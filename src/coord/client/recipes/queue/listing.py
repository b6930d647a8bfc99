"""Lists the items of a queue, with their ids and states. The steps do no I/O themselves."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, Literal, cast

from attrs import define, frozen

from coord.client import op, requests
from coord.client.arguments import wrong_type
from coord.client.recipes.queue.memory import QueueState
from coord.client.recipes.queue.names import checked_id, look_up
from coord.client.requests import RangeOptions
from coord.client.responses import ranges_of
from coord.client.steps import Steps, ask_once
from coord.client.txn import integer
from coord.client.work_keys.old_ids import ItemRule
from coord.errors import Compacted, InvalidArgument
from coord.protocol.queues.layout import (
    DELAYED,
    END,
    FIRST,
    HELD_ITEM,
    HELD_OWNER,
    HELD_RECORD,
    ID_DIGITS,
    RECORDS,
    TO_SHOW,
    due_time_s,
    gap_for,
    id_of,
    is_item,
    key_to_show,
    record_of,
)
from coord.types import KeyValue

_PAGE_ITEMS: Final = 1_000
_GETS_MAX: Final = 64
"""Half of the usual limit of operations in a transaction."""


@frozen
class ListedItem:
    """An item that waits, is delayed or runs; made by `Queue.items`."""

    id: str
    value: bytes
    state: Literal["waiting", "delayed", "running"]
    attempts: int
    """How many attempts the item has used, including one that runs."""
    key: bytes
    """The key that has the item now. It changes when the item is claimed or delayed."""


def items(state: QueueState, prefix: bytes, limit: int | None, after: ListedItem | str) -> Steps[list[ListedItem]]:
    """Return up to `limit` items at one revision: first those that were claimed, and then the others by their keys."""
    if limit is not None and integer(limit) < 1:
        raise ValueError(f"limit must be at least 1, but is {limit}")
    if not isinstance(cast("object", after), ListedItem | str):
        raise wrong_type("after", "an item or its id", after)
    last = after.key if isinstance(after, ListedItem) else b""
    if isinstance(after, str) and after:
        if (found := (yield from look_up(state, prefix, checked_id(after))).item) is None:
            raise ValueError(
                f"the queue has no item {after!r:.40} any more: pass the item itself as `after`, not its id"
            )
        last = found.key
    while True:
        with suppress(Compacted):
            listing = _Listing(prefix, (yield from state.now_s(prefix, ask_once)), ItemRule(prefix))
            return (yield from listing.read(last[len(prefix) :], limit))


@define(eq=False)
class _Listing:
    prefix: bytes
    now_s: float
    rule: ItemRule
    _revision: int = 0
    _fences: frozenset[int] = frozenset()
    _has_names: bool = False

    def read(self, last: bytes, limit: int | None) -> Steps[list[ListedItem]]:
        """Return the items that follow the key that ends with `last`."""
        prefix = self.prefix
        gets = [op.get(prefix + HELD_OWNER, prefix=True, keys_only=True)]
        gets.append(op.get(prefix + TO_SHOW, prefix=True, count_only=True))
        answer = yield from ask_once(requests.txn([], gets, []))
        owners, names = ranges_of(answer)
        self._revision = answer.header.revision
        self._fences = frozenset(kv.create_revision for kv in owners.kvs if kv.lease)
        self._has_names = names.count > 0
        starts = {HELD_ITEM: HELD_ITEM, b"": FIRST}
        if last.startswith(HELD_ITEM):
            starts[HELD_ITEM] = last + b"\0"
        elif last:
            starts = {b"": last + b"\0"}
        found: list[ListedItem] = []
        for place, first in starts.items():
            start, end = prefix + first, prefix + place + END
            while start < end and (left := _PAGE_ITEMS if limit is None else limit - len(found)) > 0:
                options: RangeOptions = {"range_end": end, "limit": min(max(left, _GETS_MAX), _PAGE_ITEMS)}
                page = yield from ask_once(requests.range_page(start, options | {"revision": self._revision}, 0))
                yield from self.rule.learn(page.kvs)
                kvs = [kv for kv in page.kvs if (is_item(kv, prefix + place) if place else self.rule.is_item(kv))]
                found += yield from self._describe(kvs[:left], place)
                start = gap_for(prefix + place, page.kvs[-1].key)[1] if page.more else end
        return found

    def _describe(self, kvs: list[KeyValue], place: bytes) -> Steps[list[ListedItem]]:
        prefix = self.prefix
        # Of the items that nobody has claimed, only the delayed ones have records.
        with_records = [id_of(kv) for kv in kvs if place or id_of(kv) >= DELAYED]
        below = prefix + (HELD_RECORD if place else RECORDS)
        stored = yield from values_of([below + one for one in with_records], self._revision)
        by_id = dict(zip(with_records, stored, strict=True))
        records = [record_of(id_of(kv), by_id.get(id_of(kv), b"")) for kv in kvs]
        shown = [b""] * len(kvs)
        if self._has_names:
            shown = yield from values_of(
                [key_to_show(prefix, one.first_id.encode()) for one in records], self._revision
            )
        listed = []
        for kv, record, name in zip(kvs, records, shown, strict=True):
            state: Literal["waiting", "delayed", "running"] = "waiting"
            if place and kv.mod_revision in self._fences:
                state = "running"
            elif not place and record.delay_s and due_time_s(id_of(kv)) > self.now_s:
                state = "delayed"
            attempts = record.attempts + (max(kv.version - record.version, 0) if place else 0)
            item_id = name[ID_DIGITS:].decode(errors="replace") or record.first_id
            listed.append(ListedItem(item_id, kv.value, state, attempts, kv.key))
        return listed


def values_of(keys: list[bytes], revision: int = 0) -> Steps[list[bytes]]:
    """Read the values of small keys. That of an absent key is empty."""
    values: list[bytes] = []
    gets_max = _GETS_MAX
    while gets := [op.get(key, revision=revision) for key in keys[len(values) : len(values) + gets_max]]:
        try:
            pages = ranges_of((yield from ask_once(requests.txn([], gets, []))))
        except InvalidArgument:
            # The member may have a lower `max-txn-ops` or `max-request-bytes`.
            if len(gets) == 1:
                raise
            gets_max = len(gets) // 2
            continue
        values += [page.kvs[0].value if page.kvs else b"" for page in pages]
    return values
