"""The steps of a FIFO queue, in which each item goes to one consumer. Pure.

An item is a key `name/` + 16 hex digits, without a lease. The create revisions of the keys give the order.
"""

from __future__ import annotations

import re
from typing import Final

from coord.client import op, requests
from coord.client.recipes.runner.steps import AwaitChange, Steps, call, read_with_retry
from coord.client.requests import RangeOptions
from coord.client.txn import create_revision, mod_revision
from coord.errors import ConnectionFailed, DeadlineExceeded, OutcomeUnknown, Unavailable
from coord.types import KeyValue, Revision, SortOrder, SortTarget

ID_BITS: Final = 64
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
        revision, items = yield from _read(prefix)
        if items:
            return items
        yield AwaitChange(prefix + b"0", revision + 1, prefix + b"g")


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


def _read(prefix: bytes) -> Steps[tuple[Revision, list[KeyValue]]]:
    limit = _READ_LIMIT
    while True:
        options: RangeOptions = {
            "range_end": prefix + b"g",
            "limit": limit,
            "sort_target": SortTarget.CREATE,
            "sort_order": SortOrder.ASCEND,
        }
        found = yield from read_with_retry(requests.range_(prefix + b"0", options, 0))
        items = [kv for kv in found.kvs if not kv.lease and _SUFFIX.fullmatch(kv.key, len(prefix))]
        if items or not found.more:
            return found.header.revision, items
        # The first keys were not items.
        limit *= _READ_LIMIT
