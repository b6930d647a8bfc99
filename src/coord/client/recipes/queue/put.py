"""The protocol of a queue's `put`, as generators that do no I/O themselves."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, cast

from coord.client import op, requests, txn
from coord.client.default_fence import AnyDriver, Fencing, Given
from coord.client.recipes.queue.memory import QueueState
from coord.client.recipes.queue.names import checked_id, look_up
from coord.client.recipes.queue.quota_check import QuotaCheck, passes_for_worker, producers_of
from coord.client.responses import TxnResponse
from coord.client.steps import Steps, ask_once
from coord.client.txn import Compare, Operation, copy_parts, create_revision, value_bytes
from coord.client.work_keys.queue_keys import checked_delay, is_unused, put_name, put_with_record
from coord.errors import (
    AnswerGone,
    FenceLost,
)
from coord.protocol.queues.layout import ERROR_BYTES_MAX, Record, key_to_show

_PADDED_FROM_BYTES: Final = 2048


def put(
    driver: AnyDriver,
    state: QueueState,
    prefix: bytes,
    value: bytes,
    item_id: str | None,
    delay: float,
    when: Sequence[Compare],
    then: Sequence[Operation],
    fence: Given,
) -> Steps[bool]:
    """Check the arguments of `Queue.put`, and return its steps. Call this in the context of the program's call."""
    when, then = copy_parts(when, then)
    # Producers get no allowance beyond a quota. It is there for the workers that empty the queue.
    fencing = Fencing(driver, fence, as_compare=True)
    name = b"" if item_id is None else checked_id(item_id)
    steps = partial(_put, state, prefix, value_bytes(value), name, checked_delay(delay), when, then, fencing)
    return _with_quota_check(driver, prefix, steps) if passes_for_worker(then) else steps(None)


def _with_quota_check(driver: AnyDriver, prefix: bytes, steps: Callable[[QuotaCheck], Steps[bool]]) -> Steps[bool]:
    with QuotaCheck(producers_of(driver.recipe_states, driver.core), prefix) as check:
        return (yield from steps(check))


def _put(
    state: QueueState,
    prefix: bytes,
    value: bytes,
    name: bytes,
    delay_s: float,
    when: list[Compare],
    then: list[Operation],
    fencing: Fencing,
    quota_check: QuotaCheck | None,
) -> Steps[bool]:
    """Put an item under an unused id, and run `then` with it. If `when` does not hold, do neither, and return False.

    The same goes if another item has the `name`.
    """
    yield from state.declare(prefix, ask_once)
    first_ids = ids = state.new_ids(is_named=bool(name))
    if delay_s:
        ids = state.delayed_ids((yield from state.now_s(prefix, ask_once)), delay_s)
    sweeps = True
    while True:
        first_id = next(first_ids)
        item_id = next(ids) if delay_s else first_id
        record = Record(first_id.decode(), delay_s=delay_s) if delay_s else None
        writes = put_with_record(prefix, item_id, value, record) if record else [op.put(prefix + item_id, value)]
        unused = is_unused(prefix, item_id)
        if name:
            taken, unchanged = yield from look_up(state, prefix, name, sweeps=sweeps)
            if taken:
                return False
            sweeps = False
            unused += [*unchanged, create_revision(key_to_show(prefix, first_id)) == 0]
            writes += put_name(prefix, first_id, item_id, name)
        if quota_check is not None:
            unused += yield from quota_check.admit(when, writes + then)
        orelse = _padding(prefix + item_id, value)
        if when:
            orelse.append(op.txn(when=unused))  # tells a false `when` from a race that is lost
        fences = fencing.fences
        request = requests.txn(unused + when, writes + then, orelse)
        try:
            # Let the node refuse a transaction that has no room to compare its fences. The usual way out, a guard,
            # would give the put the allowance beyond a quota.
            answer = yield from ask_once(requests.fenced(request, fences, may_guard=not (when or then)))
        except FenceLost as error:
            if not fencing.is_outlived(error):
                raise
            fencing.retry()
        except AnswerGone as error:
            # S18: the cluster has kept only whether the transaction succeeded. If it did not, nothing was written.
            if error.details[1]:
                if fences is not None:
                    fences.note_acknowledged()
                return True
            fencing.retry()
        else:
            if answer.succeeded or (when and cast("TxnResponse", answer.responses[-1]).succeeded):
                return answer.succeeded
            fencing.renew()


def _padding(key: bytes, value: bytes) -> list[Operation]:
    """Return no-op operations that make the put of a large item as big as any later request that moves that item.

    An item that would be too large for a worker to claim or retry is then rejected when it is put.
    """
    if len(value) < _PADDED_FROM_BYTES:
        return []
    return [op.txn(when=[txn.value(key) == bytes(2 * ERROR_BYTES_MAX + 6 * len(key) + 400)])]
