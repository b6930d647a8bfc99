"""Key intervals, and the rule that a transaction must not change a key twice."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain
from typing import Any, Final

from attrs import define, field

from coord import errors
from coord.protocol.ops import Op
from coord.types import prefix_end

FROM_KEY: Final = b"\0"
"""The special `range_end` that means "up to the end of the keyspace", as in etcd."""

Interval = tuple[bytes, bytes | None]
"""`[start, end)`. An end of None is the end of the keyspace."""

_PUT: Final = int(Op.PUT)
_DELETE: Final = int(Op.DELETE_RANGE)
_TXN: Final = int(Op.TXN)


def interval(key: bytes, range_end: bytes) -> Interval:
    """Return the interval of a key and a `range_end`. If `range_end` is empty, it is the key alone."""
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == FROM_KEY else range_end


def prefix_interval(prefix: bytes) -> Interval:
    """Return the interval of the keys that begin with `prefix`."""
    return interval(prefix, prefix_end(prefix))


@define
class IntervalSet:
    """A set of keys, stored as sorted, disjoint intervals.

    A lookup is a binary search, because comparing each key of a large request with each interval would take minutes.
    """

    _starts: list[bytes] = field(factory=list)
    _ends: list[bytes | None] = field(factory=list)

    def add(self, start: bytes, end: bytes | None) -> None:
        """Add an interval. An empty one changes nothing."""
        if end is not None and end <= start:
            return
        first = bisect_left(self._starts, start)
        if first and self._reaches(first - 1, start):
            first -= 1
            start = self._starts[first]
        last = first
        while last < len(self._starts) and (end is None or self._starts[last] <= end):
            their_end = self._ends[last]
            end = None if end is None or their_end is None else max(end, their_end)
            last += 1
        self._starts[first:last] = [start]
        self._ends[first:last] = [end]

    @property
    def first(self) -> Interval:
        """The lowest interval in the set, or an empty interval if the set is empty."""
        return (self._starts[0], self._ends[0]) if self._starts else (b"", b"")

    def update(self, other: IntervalSet) -> None:
        """Add all intervals of `other` to this set."""
        for start, end in zip(other._starts, other._ends, strict=True):
            self.add(start, end)

    def __contains__(self, key: bytes) -> bool:
        position = bisect_right(self._starts, key) - 1
        if position < 0:
            return False
        end = self._ends[position]
        return end is None or key < end

    def covers(self, start: bytes, end: bytes | None) -> bool:
        """Return True if every key of the interval `[start, end)` is in this set."""
        position = bisect_right(self._starts, start) - 1
        if position < 0:
            return False
        their_end = self._ends[position]
        return their_end is None or (end is not None and end <= their_end)

    def within(self, start: bytes, end: bytes | None) -> Iterator[Interval]:
        """Yield the parts of the interval `[start, end)` that are in this set, in order.

        The caller may add intervals to the set while it iterates.
        """
        while end is None or start < end:
            position = bisect_right(self._starts, start) - (start in self)
            if position == len(self._starts) or (end is not None and end <= self._starts[position]):
                return
            their_end = self._ends[position]
            is_last = their_end is None or (end is not None and end <= their_end)
            yield max(start, self._starts[position]), end if is_last else their_end
            if their_end is None:
                return
            start = their_end

    def _reaches(self, position: int, start: bytes) -> bool:
        end = self._ends[position]
        return end is None or end >= start


def check_intervals(operations: list[Any]) -> None:
    """Check that a transaction's branch puts no key twice, and does not both put and delete a key.

    Raises `duplicate_key`. The two branches of a nested transaction may change the same key, since only one of them
    runs. As in etcd, a put in a nested transaction is compared with the deletes of the enclosing branch, and with those
    of the nested transactions before it.
    """
    keys: list[bytes] = []
    has_deletes = False
    for op, arguments in each_operation(operations):
        if op == _PUT:
            keys.append(arguments[0])
        elif op == _DELETE:
            has_deletes = True
    distinct = dict.fromkeys(keys)
    if keys and (has_deletes or len(distinct) < len(keys)):
        keys = sorted(distinct)
        _changed(operations, keys, {key: position for position, key in enumerate(keys)})


def _changed(operations: list[Any], keys: list[bytes], positions: dict[bytes, int]) -> tuple[int, int]:
    """Check a branch for duplicate keys, and return two bitmasks: the keys that it may put, and that it may delete.

    `positions` maps each of the sorted `keys` to its bit. Each nesting level merges the changes of all levels below it.
    With sets instead of bitmasks, that would take seconds for many writes nested a hundred levels deep.
    """
    puts = deletes = 0
    for op, arguments in operations:
        range_end = arguments[1] if op == _DELETE and len(arguments) > 1 else b""
        # As in etcd, a delete that extends to the end of the keyspace is not checked for overlap with puts. The order
        # of the operations then decides the result.
        if op == _DELETE and range_end != FROM_KEY:
            first = bisect_left(keys, arguments[0])
            end = range_end or arguments[0] + b"\0"
            if first < len(keys) and keys[first] < end:
                deletes |= ((1 << (bisect_left(keys, end, first) - first)) - 1) << first
    for op, arguments in operations:
        if op == _TXN:
            puts_then, deletes_then = _changed(arguments[1], keys, positions)
            puts_else, deletes_else = _changed(arguments[2], keys, positions)
            if (puts_then or puts_else) and (puts_then | puts_else) & (puts | deletes):
                raise errors.duplicate_key()
            puts |= puts_then | puts_else
            deletes |= deletes_then | deletes_else
    put_here = [positions[arguments[0]] for op, arguments in operations if op == _PUT]
    own = 0
    for position in put_here:
        own |= 1 << position
    if own and (own & (puts | deletes) or len(set(put_here)) < len(put_here)):
        raise errors.duplicate_key()
    return puts | own, deletes


def each_operation(*branches: list[Any]) -> Iterator[list[Any]]:
    """Yield the operations of validated branches in order, each nested transaction followed by its own operations.

    This uses an explicit stack, because recursive generators would pass each operation up through every nesting level.
    """
    rest = [chain(*branches)]
    while rest:
        for operation in rest[-1]:
            yield operation
            if operation[0] == _TXN:
                rest.append(chain(*operation[1][1:]))
                break
        else:
            rest.pop()


def format_interval(start: bytes, end: bytes | None) -> str:
    """Format a key or a key range as text for a log message."""
    first = start.decode("utf-8", "backslashreplace")
    if end == start + b"\0":
        return first
    return f"{first} … {'' if end is None else end.decode('utf-8', 'backslashreplace')}"
