"""The compares, writes and reads of a queue's keys. Pure. `protocol/queues/layout.py` describes those keys."""

from __future__ import annotations

from coord.client import op, txn
from coord.client.requests import RangeOptions
from coord.client.responses import RangeResponse
from coord.client.txn import Compare, Operation, create_revision
from coord.protocol.queues.layout import (
    DELAY_S_MAX,
    HELD_ITEM,
    HELD_RECORD,
    ID_DIGITS,
    RECORDS,
    SET_ASIDE,
    Record,
    is_item,
    key_to_find,
    key_to_show,
)
from coord.types import KeyValue, SortOrder, SortTarget


def is_unused(prefix: bytes, item_id: bytes, but: bytes = b"") -> list[Compare]:
    """Return the compares that check that no item of the queue has this id, ignoring the key `but`.

    An item's key depends on whether it is waiting, held by a worker, or set aside after failing. All three keys are
    checked, so that no later move of the item overwrites another.
    """
    keys = (prefix + place + item_id for place in (b"", HELD_ITEM, SET_ASIDE))
    return [create_revision(key) == 0 for key in keys if key != but]


def put_with_record(prefix: bytes, item_id: bytes, value: bytes, record: Record) -> list[Operation]:
    """Return the two puts that store a queue item and its retry state, as when it is delayed or set aside."""
    return [op.put(prefix + item_id, value), op.put(prefix + RECORDS + item_id, record.encode())]


def delete_with_record(prefix: bytes, key: bytes) -> list[Operation]:
    """Return the deletes for the queue item at `key` and its retry state, whether or not a worker holds it."""
    item_id = key[-ID_DIGITS:]
    place = HELD_RECORD if key == prefix + HELD_ITEM + item_id else RECORDS
    return [op.delete(key), op.delete(prefix + place + item_id)]


def put_name(prefix: bytes, first_id: bytes, item_id: bytes, name: bytes) -> list[Operation]:
    """Return the puts that give a name to the item that is put under `item_id`."""
    return [op.put(key_to_find(prefix, name), first_id), op.put(key_to_show(prefix, first_id), item_id + name)]


def delete_name(prefix: bytes, first_id: bytes, name: bytes) -> list[Operation]:
    """Return the deletes of an item's name. They leave the name to a later item that has got it meanwhile."""
    to_find = key_to_find(prefix, name)
    return [
        op.delete(key_to_show(prefix, first_id)),
        op.txn(when=[txn.value(to_find) == first_id], then=[op.delete(to_find)]),
    ]


def get_oldest(start: bytes, end: bytes, limit: int, *, keys_only: bool, revision: int = 0) -> Operation:
    """Return an operation that reads the `limit` oldest keys of a range, by create revision.

    It deliberately has no revision filter, which would make the node scan every key in the range.
    """
    options: RangeOptions = {"range_end": end, "limit": limit, "keys_only": keys_only, "revision": revision}
    options |= {"sort_target": SortTarget.CREATE, "sort_order": SortOrder.ASCEND}
    return op.get(start, **options)


def checked_delay(seconds: float) -> float:
    """Validate a delay in seconds, and return it. Raises `TypeError` or `ValueError`."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"a delay must be a number of seconds, not {seconds!r:.40}")
    if not 0 <= seconds <= DELAY_S_MAX:
        raise ValueError(f"a delay must be 0 to {DELAY_S_MAX} seconds (30 days), not {seconds!r:.40}")
    return seconds


def oldest_of(pages: list[RangeResponse], limit: int) -> list[KeyValue]:
    """Merge the results of several range reads, and return the `limit` keys that were created first."""
    return sorted((kv for page in pages for kv in page.kvs), key=by_creation)[:limit]


def returned_of(prefix: bytes, held: RangeResponse, owners: RangeResponse) -> list[KeyValue]:
    """Return the queue items whose worker is gone, so that others can take them, the oldest first.

    A worker takes an item by writing it (`held`) and a key under its own lease (`owners`) in one revision. An item is
    abandoned if no such key has its revision. They are matched by revision, because a worker of release 0.4 leaves no
    other link between them.
    """
    fences = {kv.create_revision for kv in owners.kvs if kv.lease}
    found = [kv for kv in held.kvs if is_item(kv, prefix + HELD_ITEM) and kv.mod_revision not in fences]
    return sorted(found, key=by_creation)


def by_creation(kv: KeyValue) -> int:
    """Return the sort key that gives the order of a queue's items: the create revision."""
    return kv.create_revision
