"""What a checked write means for the limits of its user. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from coord.mvcc.writes.txn import Plan
from coord.protocol.intervals import Interval, each_operation, interval
from coord.protocol.ops import Op

VERSION_BYTES: Final = 128
"""What a version takes in the store besides its key and value, with the delete that may follow. Without it, a loop of
empty puts could fill the history."""
_PUT, _DELETE, _TXN = int(Op.PUT), int(Op.DELETE_RANGE), int(Op.TXN)


def puts_of(op: int, arguments: list[Any]) -> Iterator[list[Any]]:
    """Yield the arguments of each put that a write may make."""
    if op == Op.REVERT:
        return (change for change in arguments[3] if len(change) > 1)
    if op == Op.IMPORT_PART:
        return (put for put in arguments[2])
    return (inner for one, inner in each_operation([[op, arguments]]) if one == _PUT)


def deletes_of(op: int, arguments: list[Any]) -> list[Interval]:
    """Return the keys that a write may delete."""
    found = (inner for one, inner in each_operation([[op, arguments]]) if one == _DELETE)
    return [interval(inner[0], inner[1] if len(inner) > 1 else b"") for inner in found]


def taken_operations_of(plan: Plan) -> Iterator[tuple[int, list[Any]]]:
    """Yield what a transaction does once its compares are evaluated."""
    for op, inner in plan[1]:
        yield from taken_operations_of(inner) if op == _TXN else [(op, inner)]


def written_bytes(op: int, arguments: list[Any], value_bytes: Callable[[bytes], int]) -> int:
    """Return how much a write can add to the history. Of two branches, the larger counts."""
    if op == _TXN:
        return max(sum(written_bytes(one, inner, value_bytes) for one, inner in branch) for branch in arguments[1:])
    # A put with `ignore_value` stores the old value once more.
    return sum(
        VERSION_BYTES + len(put[0]) + (value_bytes(put[0]) if len(put) > 4 and put[4] else len(put[1]))
        for put in puts_of(op, arguments)
    )
