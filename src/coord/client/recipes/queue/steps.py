"""The steps of a FIFO queue, in which each item goes to one consumer. Pure.

An item is a key `name/` + 16 hex digits, without a lease. The create revisions of the keys give the order.

A claim moves the item below `name/held/`, where no `get` of an older release takes it. Each claim writes the item, and
creates an owner's key with a lease, in one revision. So the item's version counts its attempts, and the item is free
again when no owner's key has the revision of its last write.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from coord.client import op, requests
from coord.client.recipes.runner.steps import AwaitChange, Steps, call, read_with_retry
from coord.client.recipes.work.steps import ranges_of
from coord.client.requests import RangeOptions, Request
from coord.client.responses import RangeResponse, TxnResponse
from coord.client.txn import create_revision, mod_revision
from coord.errors import ConnectionFailed, DeadlineExceeded, OutcomeUnknown, Unavailable
from coord.types import KeyValue, Revision, SortOrder, SortTarget, prefix_end

ID_BITS: Final = 64
HELD_ITEM: Final = b"held/item-"
HELD_OWNER: Final = b"held/owner-"
_READ_LIMIT: Final = 8
"""How many items to read at a time, because others may take the first ones."""
_SUFFIX: Final = re.compile(rb"[0-9a-f]{16}")


def put(prefix: bytes, number: int, value: bytes) -> Steps[bool]:
    """Put an item under a random number. Returns False if the number is in use."""
    key = b"%s%016x" % (prefix, number)
    reply = yield from call(requests.txn([create_revision(key) == 0], [op.put(key, value)], []))
    return reply.answer.succeeded


def first_items(prefix: bytes) -> Steps[list[KeyValue]]:
    """Return some of the first items, in order. Waits while there is none."""
    while True:
        revision, items = yield from free_items(prefix, _READ_LIMIT, read_with_retry)
        if items:
            return items
        yield await_item(prefix, revision)


def take(item: KeyValue, timeout: float | None = None) -> Steps[bool | None]:
    """Take an item out of the queue within `timeout` seconds. Returns False if somebody else took it first.

    Returns None if the cluster could not do it: as far as is known, the item is still the first. Raises
    `OutcomeUnknown` if this call may have taken it.
    """
    # The value is known already. Without it, the answer is small enough to be kept for a retry.
    is_same = mod_revision(item.key) == item.mod_revision
    try:
        reply = yield from call(requests.txn([is_same], [op.delete(item.key)], []), timeout)
    except OutcomeUnknown:
        raise
    except (Unavailable, DeadlineExceeded, ConnectionFailed):
        return None
    return reply.answer.succeeded


def await_item(prefix: bytes, revision: int) -> AwaitChange:
    """Return the wait for an item that is put, or comes back, after `revision`."""
    return AwaitChange(prefix + b"0", revision + 1, prefix_end(prefix + HELD_OWNER))


def free_items(
    prefix: bytes, limit: int, read: Callable[[Request[TxnResponse]], Steps[TxnResponse]]
) -> Steps[tuple[Revision, list[KeyValue]]]:
    """Return a revision, and some of the first items that nobody had claimed then."""
    claims = [op.get(prefix + kind, prefix=True, keys_only=True) for kind in (HELD_ITEM, HELD_OWNER)]
    while True:
        options: RangeOptions = {
            "range_end": prefix + b"g",
            "limit": limit,
            "sort_target": SortTarget.CREATE,
            "sort_order": SortOrder.ASCEND,
        }
        answer = yield from read(requests.txn([], [op.get(prefix + b"0", **options), *claims], []))
        found, held, owners = ranges_of(answer)
        fences = {kv.create_revision for kv in owners.kvs}
        if returned := [kv for kv in _items_in(held, prefix + HELD_ITEM) if kv.mod_revision not in fences]:
            first = min(returned, key=lambda kv: kv.create_revision)
            is_same = mod_revision(first.key) == first.mod_revision
            if values := ranges_of((yield from read(requests.txn([is_same], [op.get(first.key)], [])))):
                return answer.header.revision, list(values[0].kvs)
        elif (items := _items_in(found, prefix)) or not found.more:
            return answer.header.revision, items
        else:
            # The first keys were not items.
            limit *= _READ_LIMIT


def _items_in(found: RangeResponse, prefix: bytes) -> list[KeyValue]:
    return [kv for kv in found.kvs if not kv.lease and _SUFFIX.fullmatch(kv.key, len(prefix))]
