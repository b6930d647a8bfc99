"""Sorts the results of a range in short steps. It is a merge sort, in which each step adds one sorted run.

A run is packed into bytes, 20 for each key. Values are not kept, because a range can hold more of them than fit into
memory. The sort is stable, also in descending order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import heappop, heappush, heapreplace
from itertools import starmap
from operator import itemgetter
from struct import Struct
from typing import Any, Final

from attrs import define, field

from coord.limits import KIB, RANGE_SLICE_KEYS
from coord.mvcc.backend import Position

_ITEM: Final = Struct(">QQI")
"""The layout of one item in a sorted run: the number to sort by, and the record's position `(revision, sub)`."""
_PREFIX_BYTES: Final = 1 * KIB
"""While merging by value, only this many leading bytes of each run's next value are kept in memory. If two such
prefixes are equal, both values are read again in full."""
_FIRST: Final = itemgetter(0)


@define(eq=False)
class Runs:
    """The sorted runs of a merge sort over one range. Use either `add_numbers` or `add_values`, not both.

    `read` returns the value of the record at a position.
    """

    is_descending: bool
    limit: int | None
    read: Callable[[Position], bytes]
    _runs: list[bytes] = field(factory=list)
    _has_values: bool = False
    _work: int = 0
    """The work done since the last pause for the event loop, counted in items and in KiB of values."""

    def add_numbers(self, numbers: Iterable[int], positions: Sequence[Position]) -> None:
        """Sort `positions` by the corresponding `numbers`, and add them as one run of the merge sort."""
        self._add((number, *position) for number, position in self._sorted(numbers, positions))

    def add_values(self, values: Iterable[bytes], positions: Sequence[Position]) -> None:
        """Sort `positions` by the corresponding `values`, and add them as one run of the merge sort."""
        self._has_values = True
        self._add((0, *position) for _, position in self._sorted(values, positions))

    def merged(self) -> Iterator[list[Position]]:
        """Merge the runs, and yield batches of positions up to the limit. An empty batch asks for a pause."""
        if len(self._runs) == 1:
            yield [(mod, sub) for _, mod, sub in _ITEM.iter_unpack(self._runs[0])]
            return
        heap: list[tuple[Any, int, Position, Iterator[tuple[int, ...]]]] = []
        for number, run in enumerate(self._runs):
            items = _ITEM.iter_unpack(run)
            heappush(heap, self._head(next(items), number, items))
            if self._is_pause_due():
                yield []
        taken: list[Position] = []
        left = self.limit or -1
        while heap and left:
            _, number, position, items = heap[0]
            taken.append(position)
            left -= 1
            if (item := next(items, None)) is None:
                heappop(heap)
            else:
                heapreplace(heap, self._head(item, number, items))
            if self._is_pause_due():
                yield taken
                yield []
                taken = []
        yield taken

    def value(self, position: Position) -> bytes:
        """Return the value of the record at `position`, and count the read towards the next pause of the merge."""
        value = self.read(position)
        self._work += 4 + len(value) // KIB
        return value

    def _sorted(self, keys: Iterable[Any], positions: Sequence[Position]) -> list[tuple[Any, Position]]:
        return sorted(zip(keys, positions, strict=True), key=_FIRST, reverse=self.is_descending)[: self.limit]

    def _add(self, items: Iterable[tuple[int, int, int]]) -> None:
        if run := b"".join(starmap(_ITEM.pack, items)):
            self._runs.append(run)

    def _head(
        self, item: tuple[int, ...], number: int, items: Iterator[tuple[int, ...]]
    ) -> tuple[Any, int, Position, Iterator[tuple[int, ...]]]:
        position = item[1], item[2]
        if self._has_values:
            return _Value(self, position, self.value(position)[:_PREFIX_BYTES]), number, position, items
        return -item[0] if self.is_descending else item[0], number, position, items

    def _is_pause_due(self) -> bool:
        self._work += 1
        if self._work < RANGE_SLICE_KEYS:
            return False
        self._work = 0
        return True


@define(eq=False)
class _Value:  # noqa: PLW1641  # it is only in a heap
    """The key by which the merge's heap orders the next value of each sorted run, when sorting by value.

    It compares as less if that value comes first in the requested order.
    """

    runs: Runs
    position: Position
    prefix: bytes

    def __eq__(self, other: object) -> bool:
        assert isinstance(other, _Value)
        left, right = self._operands(other)
        return left == right

    def __lt__(self, other: _Value) -> bool:
        left, right = self._operands(other)
        return right < left if self.runs.is_descending else left < right

    def _operands(self, other: _Value) -> tuple[bytes, bytes]:
        if len(self.prefix) < _PREFIX_BYTES or self.prefix != other.prefix:
            return self.prefix, other.prefix
        return self.runs.value(self.position), self.runs.value(other.position)
