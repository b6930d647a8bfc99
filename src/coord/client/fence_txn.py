"""Wraps a write in a transaction that compares its fences (S27). Pure.

A write's `guard` holds only one fence, and lets the write exceed a quota, which a default fence must not do.

Members of every release can apply this transaction:

    if all fences and the write's own compares hold: the write's operations
    else: ask for each fence but the last whether it holds; if all hold, run the write's own else branch

The write is not simply nested in an outer transaction. If an answer is large, the cluster stores for retries only
whether the outermost transaction succeeded (S18), so that flag must be the write's own outcome.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile
from typing import Any, Final

from coord.client.fence import KeyFence
from coord.errors import FenceLost
from coord.limits import TXN_DEPTH_MAX
from coord.protocol.ops import Op
from coord.types import CompareResult, CompareTarget

_TXN: Final = int(Op.TXN)
_WAS_CREATED_AT: Final = int(CompareTarget.CREATE), int(CompareResult.EQUAL)


def arguments(fences: Sequence[KeyFence], code: int, write: Sequence[Any]) -> list[Any]:
    """Wrap a put, a delete or a transaction in a transaction that checks `fences`, and return its wire arguments."""
    when, then, orelse = write if code == _TXN else ([], [[int(code), write]], [])
    are_held = [[*_WAS_CREATED_AT, *fence] for fence in fences]
    failure = [[_TXN, [[is_held], [], []]] for is_held in are_held[:-1]]
    if when:
        failure.append([_TXN, [are_held, orelse, []]])
    return [[*are_held, *when], then, failure]


def fits(txn: Sequence[Any], ops_left: int, levels_left: int = TXN_DEPTH_MAX) -> bool:
    """Return whether a transaction is within the limits of operations and of nesting, as a node counts them."""
    ops_left -= max(map(len, txn))
    if ops_left < 0 or not levels_left:
        return False
    return all(fits(inner, ops_left, levels_left - 1) for branch in txn[1:] for code, inner in branch if code == _TXN)


def result(fences: Sequence[KeyFence], code: int, wire: Any) -> Any:
    """Extract the write's own result from that of the wrapping transaction. Raises `FenceLost` if a fence failed."""
    results = [item[2] for item in wire[1]]
    if wire[0]:
        return wire if code == _TXN else results[0]
    held = sum(1 for _ in takewhile(lambda nested: nested[0], results))
    if held == len(fences):
        return [False, results[-1][1]]
    key, token = fences[held]
    raise FenceLost(f"coord: fence lost: the key no longer has create revision {token}", key, token)


def error_of_put(fences: Sequence[KeyFence], wire: Any) -> FenceLost | None:
    """Return the `FenceLost` error if a put was refused because one of its locks was lost, and otherwise None.

    `wire` is the result of the transaction that wrapped the put to check all its `fences`.
    """
    try:
        result(fences, Op.PUT, wire)
    except FenceLost as error:
        return error
    return None
