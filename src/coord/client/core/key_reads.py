"""Which calls read keys, and which of those need no quorum. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from coord.client.core.calls import Call
from coord.client.requests import RANGE_ITEMS
from coord.protocol.ops import Method

KEY_READS: Final = frozenset(map(int, (Method.RANGE, Method.RANGE_PAGE, Method.TXN)))
"""Other serializable requests name no revision, so another member could answer them from an older state."""


def is_serializable(call: Call) -> bool:
    """Return whether one of `KEY_READS` needs no quorum."""
    if call.code != Method.TXN:
        return len(call.arguments) == RANGE_ITEMS
    _, success, failure = call.arguments
    return {len(arguments) for _, arguments in (*success, *failure)} == {RANGE_ITEMS}


def limit_seen(call: Call, seen: int) -> None:
    """Let a serializable call of `KEY_READS` wait for no higher revision than `seen`."""

    def limited(arguments: Sequence[Any]) -> list[Any]:
        return [*arguments[:-1], min(arguments[-1], seen)]

    if call.code != Method.TXN:
        call.arguments = limited(call.arguments)
        return
    when, *branches = call.arguments
    call.arguments = [when, *([[code, limited(arguments)] for code, arguments in branch] for branch in branches)]
