"""The protocol of a queue's `put` and `get`, as generators that do no I/O themselves."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from coord.client import op, requests, txn
from coord.client.core.retry import is_outage
from coord.client.default_fence import Fencing
from coord.client.layout.queue_keys import ERROR_BYTES_MAX, Record, delete_with_record, is_unused, put_with_record
from coord.client.recipes.outages import PAUSE_S, read_with_retry
from coord.client.recipes.workers.queue.head import read_head
from coord.client.recipes.workers.queue.state import Ask, QueueState
from coord.client.steps import Pause, Steps, ask_once, call
from coord.client.txn import Operation, mod_revision
from coord.errors import ConnectionFailed, DeadlineExceeded, FenceLost, OutcomeUnknown, ResourceExhausted, Unavailable
from coord.types import KeyValue

_READ_LIMIT: Final = 8
"""`get` reads this many items at a time, so that it has alternatives if other consumers take the first ones."""
_PADDED_FROM_BYTES: Final = 2048


def put(state: QueueState, prefix: bytes, value: bytes, delay_s: float, fencing: Fencing) -> Steps[None]:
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
        try:
            if (yield from ask_once(requests.fenced(request, fencing.fences))).succeeded:
                return
        except FenceLost as error:
            if not fencing.is_outlived(error):
                raise
            fencing.retry()
        else:
            fencing.renew()


def _padding(key: bytes, value: bytes) -> list[Operation]:
    """Return no-op operations that make the put of a large item as big as any later request that moves that item.

    An item that would be too large for a worker to claim or retry is then rejected when it is put.
    """
    if len(value) < _PADDED_FROM_BYTES:
        return []
    return [op.txn(when=[txn.value(key) == bytes(2 * ERROR_BYTES_MAX + 6 * len(key) + 400)])]


def first_items(state: QueueState, prefix: bytes, *, tries_once: bool = False) -> Steps[list[KeyValue]]:
    """Wait until the queue has available items, and return the first few in queue order.

    With `tries_once`, return an empty list instead of waiting, and raise in an outage.
    """
    ask: Ask = ask_once if tries_once else read_with_retry
    yield from state.declare(prefix, ask)
    while True:
        head = yield from read_head(state, prefix, ask, _READ_LIMIT)
        if head.items:
            return [item.kv for item in head.items]
        if head.repairs:
            try:
                yield from call(requests.txn([], head.repairs, []))
            except (Unavailable, OutcomeUnknown, DeadlineExceeded, ConnectionFailed, ResourceExhausted):
                if tries_once:
                    raise
                yield Pause(PAUSE_S)
        elif tries_once:
            return []
        else:
            yield head.change


def take(prefix: bytes, item: KeyValue, is_late: Callable[[], bool] = bool) -> Steps[bool | None]:
    """Delete `item` from the queue, and return True, or False if somebody else took it.

    Return None if the cluster could not process the request, so that the item is presumably still first, but raise
    that error if `is_late` says that the caller's time is up. Raises `OutcomeUnknown` if this call may have taken the
    item.
    """
    # Do not ask for the deleted value, which is already known. That keeps the response small enough for the cluster to
    # store it, and replay it if the request is retried.
    is_same = mod_revision(item.key) == item.mod_revision
    try:
        reply = yield from call(requests.txn([is_same], delete_with_record(prefix, item.key), []))
    except (Unavailable, DeadlineExceeded, ConnectionFailed):
        if is_late():
            raise
        return None
    except ResourceExhausted as error:
        if is_late() or not is_outage(error):
            raise
        yield Pause(PAUSE_S)
        return None
    return reply.answer.succeeded
