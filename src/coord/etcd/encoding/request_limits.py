"""Decodes a request in steps and enforces its limits, for both protobuf and JSON.

A decoder fills in one message at a time, and puts the nested messages that it finds into a queue. It therefore needs no
recursion, and can be paused.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from typing import Any, Final

from coord import errors
from coord.errors import ApiError, InvalidArgument
from coord.limits import ETCD_FIELDS_MAX, ETCD_MESSAGES_MAX, TXN_DEPTH_MAX

Todo = deque[tuple[Any, ...]]
"""The queue of messages that still have to be decoded. Each item holds the arguments for one call of a `Fill`, except
for the first argument, which is this queue."""
type Fill = Callable[..., tuple[int, int]]
"""A function that decodes one message, or a part of it, and queues its nested messages. It returns how many fields it
has read, and how many messages it has queued."""

FIELDS_AT_ONCE: Final = 1_024
DEPTH_MAX: Final = 2 * TXN_DEPTH_MAX + 1
"""The maximum nesting depth of messages. Each level of a transaction takes two messages (the transaction and its
operation), and a response has a header below the deepest level."""


def in_steps(name: str, fill: Fill, *first: Any) -> Generator[None]:
    """Decode a request, and yield between steps. Raises `ApiError` as soon as the request exceeds a limit."""
    todo: Todo = deque((first,))
    fields = messages = paused_at = 0
    while todo:
        read, queued = fill(todo, *todo.popleft())
        fields += read
        messages += queued
        check_counts(name, fields, messages)
        if fields - paused_at >= FIELDS_AT_ONCE:
            paused_at = fields
            yield


def check_counts(name: str, fields: int, messages: int) -> None:
    """Raise `ApiError` if a request has more fields or nested messages than the limits allow."""
    if messages > ETCD_MESSAGES_MAX:
        raise errors.too_many_ops() if name == "TxnRequest" else _too_many(name, ETCD_MESSAGES_MAX, "messages")
    if fields > ETCD_FIELDS_MAX:
        raise _too_many(name, ETCD_FIELDS_MAX, "fields")


def too_deep(name: str) -> ApiError:
    """Return the error for a message nested deeper than `DEPTH_MAX`, which can only happen in nested transactions."""
    return InvalidArgument(
        f"{errors.too_many_ops().text}: a {name} is nested too deeply; transactions can have at most {TXN_DEPTH_MAX} "
        "levels"
    )


def _too_many(name: str, most: int, what: str) -> ApiError:
    return InvalidArgument(f"coord: a {name} has more than {most} {what}: send less at a time")
