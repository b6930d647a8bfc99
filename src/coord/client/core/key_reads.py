"""Helpers to recognize the calls that read keys, and to tell serializable reads from linearizable ones. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from coord.client.core.calls import Call
from coord.client.requests import RANGE_ITEMS
from coord.protocol.ops import Method

KEY_READS: Final = frozenset(map(int, (Method.RANGE, Method.RANGE_PAGE, Method.TXN)))
"""The methods that read keys. Their serializable form carries the highest revision that the client has seen.

Other serializable requests carry no such revision, so a different member could answer them from an older state."""


def is_serializable(call: Call) -> bool:
    """Return whether a call, whose method must be in `KEY_READS`, is a serializable read, which needs no quorum."""
    if call.code != Method.TXN:
        return len(call.arguments) == RANGE_ITEMS
    _, success, failure = call.arguments
    return {len(arguments) for _, arguments in (*success, *failure)} == {RANGE_ITEMS}


def limit_seen(call: Call, seen: int) -> None:
    """Lower the minimum revision that a serializable read demands of its node to at most `seen`."""

    def limited(arguments: Sequence[Any]) -> list[Any]:
        return [*arguments[:-1], min(arguments[-1], seen)]

    if call.code != Method.TXN:
        call.arguments = limited(call.arguments)
        return
    when, *branches = call.arguments
    call.arguments = [when, *([[code, limited(arguments)] for code, arguments in branch] for branch in branches)]
