"""The transaction that checks further fences of a write, since its guard has room for one (S27). Pure.

Members of every release apply it:

    if all fences and the write's own compares hold: the write's operations
    else: ask for each fence but the last whether it holds; if all hold, run the write's own else branch

The write is not simply nested. Of a large answer, the cluster records only whether the outer transaction has succeeded
(S18), and that must be the write's own outcome.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile
from typing import Any, Final

from coord.client.fence import KeyFence
from coord.errors import FenceLost
from coord.protocol.ops import Op
from coord.types import CompareResult, CompareTarget

_TXN: Final = int(Op.TXN)
_WAS_CREATED_AT: Final = int(CompareTarget.CREATE), int(CompareResult.EQUAL)


def arguments(fences: Sequence[KeyFence], code: int, write: Sequence[Any]) -> list[Any]:
    """Return coord.cddl's `txn` for the arguments of a put, a delete or a transaction."""
    when, then, orelse = write if code == _TXN else ([], [[int(code), write]], [])
    are_held = [[*_WAS_CREATED_AT, *fence] for fence in fences]
    failure = [[_TXN, [[is_held], [], []]] for is_held in are_held[:-1]]
    if when:
        failure.append([_TXN, [are_held, orelse, []]])
    return [[*are_held, *when], then, failure]


def result(fences: Sequence[KeyFence], code: int, wire: Any) -> Any:
    """Return the result that the write would have had alone. Raises `FenceLost`."""
    results = [item[2] for item in wire[1]]
    if wire[0]:
        return wire if code == _TXN else results[0]
    held = sum(1 for _ in takewhile(lambda nested: nested[0], results))
    if held == len(fences):
        return [False, results[-1][1]]
    key, token = fences[held]
    raise FenceLost(f"coord: fence lost: the key no longer has create revision {token}", key, token)


def error_of_put(fences: Sequence[KeyFence], wire: Any) -> FenceLost | None:
    """Return what `result` raises for a put."""
    try:
        result(fences, Op.PUT, wire)
    except FenceLost as error:
        return error
    return None
