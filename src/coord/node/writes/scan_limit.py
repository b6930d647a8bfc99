"""Limits how many keys the compares and ranges of one transaction in the log may scan (S39).

A transaction of 2 kB can compare every key of the store a hundred times, and all other writes wait for it on every
member. Apply cannot refuse it, because members on older releases would accept it and diverge (S15). So the proposing
member counts the keys in its index, without reading them.
"""

from __future__ import annotations

from collections.abc import Iterator
from operator import add, mul
from typing import Any, Final

from coord.errors import ApiError, InvalidArgument, Kind
from coord.limits import TXN_SCANNED_KEYS_SPARE, TXN_STORE_SCANS_MAX
from coord.mvcc.index.sorted_keys import BLOCK_KEYS_MAX, SortedKeys
from coord.mvcc.reads.ranges import is_in_key_order
from coord.protocol.intervals import Interval, each_operation, interval
from coord.protocol.ops import Op
from coord.protocol.ranges import RangeRequest
from coord.types import CompareResult, CompareTarget

_TXN: Final = int(Op.TXN)
_RANGE: Final = int(Op.RANGE)
_ALL: Final = 2**63
_IS_ABSENT: Final = int(CompareTarget.CREATE), int(CompareResult.EQUAL), 0


def check_scans(txn: list[Any], keys: SortedKeys, dead: SortedKeys) -> ApiError | None:
    """Return the error for a valid transaction that would scan too many of the store's `keys`, or else None.

    A range at an earlier revision also scans the `dead` keys, which are deleted but not compacted.
    """
    scanned = list(_scanned(txn))
    # Most transactions have few ranges or narrow ones, and need no exact count.
    if len(scanned) <= TXN_STORE_SCANS_MAX:
        return None
    intervals, limits, are_past = zip(*scanned, strict=True)
    at_most = ((1 + max(0, keys.count_blocks(*one))) * BLOCK_KEYS_MAX for one in intervals)
    if not any(are_past) and sum(map(min, at_most, limits)) <= TXN_SCANNED_KEYS_SPARE:
        return None
    counts = keys.count_each(intervals)
    allowed = TXN_STORE_SCANS_MAX * len(keys) + TXN_SCANNED_KEYS_SPARE
    if dead and any(are_past):
        counts = map(add, counts, map(mul, dead.count_each(intervals), are_past))
        allowed += TXN_STORE_SCANS_MAX * len(dead)
    covered = sum(map(min, counts, limits))
    if covered <= allowed:
        return None
    return InvalidArgument(
        f"coord: {Kind.TXN_SCANS_TOO_MUCH}: its range compares and ranges cover {covered:,} keys together, but at most "
        f"{allowed:,} are allowed, because all other writes would wait: use fewer or narrower ranges, give plain ones "
        "a limit, or read them outside the transaction"
    )


def _scanned(txn: list[Any]) -> Iterator[tuple[Interval, int, bool]]:
    """Yield each interval that a transaction may scan, in both branches and at any depth.

    With each come the most keys that the scan takes, and whether the scan is of an earlier revision.
    """
    for op, arguments in each_operation([[_TXN, txn]]):
        if op == _TXN:
            for target, result, key, operand, *optional in arguments[0]:
                range_end = optional[0] if optional else b""
                # The first key of a range decides `create_revision == 0`.
                if range_end and (target, result, operand) != _IS_ABSENT:
                    yield interval(key, range_end), _ALL, False
        elif op == _RANGE and len(arguments) > 1 and arguments[1]:
            request = RangeRequest(*arguments)
            if not request.count_only:
                stops_early = request.limit > 0 and not request.has_filter and is_in_key_order(request)
                yield request.interval, request.limit if stops_early else _ALL, request.revision > 0
