"""Sorts and encodes long lists in steps: all leases, and the keys of a lease."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from heapq import merge
from itertools import islice
from typing import Any

from coord import errors
from coord.codec import array_head, encode
from coord.limits import RANGE_SLICE_BYTES, RANGE_SLICE_KEYS
from coord.mvcc.slicing import Steps


def sorted_list[Item](items: Sequence[Item], bytes_max: int, key: Callable[[Item], Any] | None = None) -> Steps[bytes]:
    """Return the encoded array of `items` in order. Raises `answer_too_large` if it has more than `bytes_max`."""
    runs: list[list[Any]] = []
    for begin in range(0, len(items), RANGE_SLICE_KEYS):
        if begin:
            yield
        run: list[Any] = list(items[begin : begin + RANGE_SLICE_KEYS])
        run.sort(key=key)
        runs.append(run)
    encoded = bytearray(array_head(len(items)))
    merged = merge(*runs, key=key)
    left = len(items)
    while left:
        deadline = len(encoded) + RANGE_SLICE_BYTES
        for item in islice(merged, RANGE_SLICE_KEYS):
            encoded += encode(item)
            left -= 1
            if len(encoded) > deadline:
                break
        if len(encoded) > bytes_max:
            raise errors.answer_too_large()
        if left:
            yield
    return bytes(encoded)
