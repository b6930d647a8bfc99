"""The steps of `put` and `get`. Pure."""

from __future__ import annotations

from typing import Final

from coord.client import op, requests, txn
from coord.client.core.retry import is_outage
from coord.client.layout.queue_keys import ERROR_BYTES_MAX, Record, delete_with_record, is_unused, put_with_record
from coord.client.recipes.outages import PAUSE_S, read_with_retry
from coord.client.recipes.workers.queue.head import read_head
from coord.client.recipes.workers.queue.state import QueueState
from coord.client.steps import Pause, Steps, ask_once, call
from coord.client.txn import Operation, mod_revision
from coord.errors import ConnectionFailed, DeadlineExceeded, OutcomeUnknown, ResourceExhausted, Unavailable
from coord.types import KeyValue

_READ_LIMIT: Final = 8
"""How many items to read at a time, because others may take the first ones."""
_PADDED_FROM_BYTES: Final = 2048


def put(state: QueueState, prefix: bytes, value: bytes, delay_s: float) -> Steps[None]:
    """Put an item under an unused id."""
    yield from state.declare(prefix, ask_once)
    ids = state.new_ids()
    record = None
    if delay_s:
        record = Record(next(ids).decode(), delay_s=delay_s)
        ids = state.delayed_ids((yield from state.now_s(prefix, ask_once)), delay_s)
    for item_id in ids:
        writes = put_with_record(prefix, item_id, value, record) if record else [op.put(prefix + item_id, value)]
        request = requests.txn(is_unused(prefix, item_id), writes, _padding(prefix + item_id, value))
        if (yield from ask_once(request)).succeeded:
            return


def _padding(key: bytes, value: bytes) -> list[Operation]:
    """Make a put as large as any later move of its item. The nodes then refuse what no worker could handle."""
    if len(value) < _PADDED_FROM_BYTES:
        return []
    return [op.txn(when=[txn.value(key) == bytes(2 * ERROR_BYTES_MAX + 6 * len(key) + 400)])]


def first_items(state: QueueState, prefix: bytes) -> Steps[list[KeyValue]]:
    """Return some of the first items, in order. Waits while there is none."""
    yield from state.declare(prefix, read_with_retry)
    while True:
        head = yield from read_head(state, prefix, read_with_retry, _READ_LIMIT)
        if head.items:
            return [item.kv for item in head.items]
        if head.repairs:
            try:
                yield from call(requests.txn([], head.repairs, []))
            except (Unavailable, DeadlineExceeded, ConnectionFailed, ResourceExhausted):
                yield Pause(PAUSE_S)
        else:
            yield head.change


def take(prefix: bytes, item: KeyValue, timeout: float | None = None) -> Steps[bool | None]:
    """Take an item out of the queue within `timeout` seconds. Returns False if somebody else took it first.

    Returns None if the cluster could not do it: as far as is known, the item is still the first. Raises
    `OutcomeUnknown` if this call may have taken it.
    """
    # The value is known already. Without it, the answer is small enough to be kept for a retry.
    is_same = mod_revision(item.key) == item.mod_revision
    try:
        reply = yield from call(requests.txn([is_same], delete_with_record(prefix, item.key), []), timeout)
    except OutcomeUnknown:
        raise
    except (Unavailable, DeadlineExceeded, ConnectionFailed):
        return None
    except ResourceExhausted as error:
        if not is_outage(error):
            raise
        yield Pause(PAUSE_S)
        return None
    return reply.answer.succeeded
