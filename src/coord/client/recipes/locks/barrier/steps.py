"""The protocol of the barrier, as generators that do no I/O themselves.

A barrier is a single key, which one program holds up while others wait.
"""

from __future__ import annotations

from coord.client import op, requests
from coord.client.recipes.outages import read_with_retry
from coord.client.steps import AwaitChange, Steps, ask_once, call
from coord.client.txn import create_revision


def hold(key: bytes, value: bytes, lease: int) -> Steps[bool]:
    """Put a barrier up; return False if it was up already."""
    put = op.put(key, value, lease=lease)
    reply = yield from call(requests.txn([create_revision(key) == 0], [put], []))
    return reply.answer.succeeded


def release(key: bytes) -> Steps[bool]:
    """Take a barrier down; return False if it was down already."""
    reply = yield from call(requests.delete(key, False, None, False))
    return reply.answer.deleted > 0


def await_release(key: bytes, *, tries_once: bool = False) -> Steps[bool]:
    """Return True once a barrier is down. With `tries_once`, return False if it is up, and raise in an outage."""
    ask = ask_once if tries_once else read_with_retry
    while True:
        found = yield from ask(requests.range_(key, {"keys_only": True}, 0))
        if tries_once or not found.kvs:
            return not found.kvs
        yield AwaitChange(key, found.header.revision + 1, only_deletes=True)
