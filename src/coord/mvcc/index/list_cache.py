"""Copies of the keys that were listed, with their packed states, in runs of neighbours.

The keys and states of the index lie all over the memory, and the cache misses are most of the time of a list of keys. A
run is two strings of bytes.

A run has all keys of an interval, as they are now. So each write drops the run of its key. No result depends on what is
cached, which differs between members (S15).
"""

from __future__ import annotations

import marshal
from bisect import bisect_left, bisect_right
from itertools import pairwise
from typing import Final, NamedTuple

RUN_KEYS: Final = 128
"""A write makes the next list look up so many keys again."""
RUN_KEY_BYTES_MAX: Final = 256 * RUN_KEYS
"""Longer keys are not cached, because a step would copy too much."""
CACHE_BYTES_MAX: Final = 3 << 20
"""That is 35 000 keys of 42 bytes."""
WRITES_MAX: Final = 20_000
"""After so many writes without a list, all runs are dropped. Else one list would slow writes down for ever."""
_RUN_OVERHEAD_BYTES: Final = 300
_PLAIN_FORMAT: Final = 2
"""Later formats of `marshal` look for objects that occur twice, which takes longer than the copy."""


class _Run(NamedTuple):
    stop: bytes | None
    keys: bytes
    states: bytes
    revision: int
    """From this revision on, nothing has changed in the interval."""
    size_bytes: int


class ListCache:
    """Runs that do not overlap, in order. A stop or an end of None is the end of the keyspace."""

    __slots__ = ("_runs", "_size_bytes", "_state_bytes", "_writes_left", "starts")

    def __init__(self, state_bytes: int) -> None:
        self.starts: list[bytes] = []
        """Where each run begins. While there is none, a write need not call `drop`."""
        self._runs: list[_Run] = []
        self._state_bytes = state_bytes
        self._size_bytes = self._writes_left = 0

    def get(
        self, start: bytes, end: bytes | None, count: int, revision: int
    ) -> tuple[list[bytes] | None, bytes, bytes | None]:
        """Return `(keys, states, stop)` for up to `count` keys of `[start, stop)`, which ends at `end` or before.

        The keys are None if no run has a part of that interval.
        """
        self._writes_left = WRITES_MAX
        if (number := self._find(start)) is not None and self._runs[number].revision > revision:
            self._remove(number)
            number = None
        if number is None:
            later = bisect_right(self.starts, start)
            return None, b"", _lower(self.starts[later], end) if later < len(self.starts) else end
        run = self._runs[number]
        keys: list[bytes] = marshal.loads(run.keys)
        stop = end if run.stop is None else _lower(run.stop, end)
        first = bisect_left(keys, start)
        last = len(keys) if stop is None else bisect_left(keys, stop)
        if last - first > count:
            last = first + count
            stop = keys[first + count]
        return keys[first:last], run.states[first * self._state_bytes : last * self._state_bytes], stop

    def add(self, start: bytes, stop: bytes | None, keys: list[bytes], states: bytes, revision: int) -> None:
        """Keep all keys of an interval that `get` has just missed. Nothing in it has changed after `revision`."""
        if len(keys) < RUN_KEYS // 4:
            return  # the short ranges of locks and queues would make every write pay
        count = -(-len(keys) // RUN_KEYS)
        for first, last in pairwise(len(keys) * number // count for number in range(count + 1)):
            some = keys[first:last]
            begins = some[0] if first else start
            ends = keys[last] if last < len(keys) else stop
            if (key_bytes := sum(map(len, some)) + len(begins) + len(ends or b"")) <= RUN_KEY_BYTES_MAX:
                part = states[first * self._state_bytes : last * self._state_bytes]
                size_bytes = key_bytes + 5 * len(some) + len(part) + _RUN_OVERHEAD_BYTES
                self._insert(begins, _Run(ends, marshal.dumps(some, _PLAIN_FORMAT), part, revision, size_bytes))

    def drop(self, key: bytes) -> None:
        """Forget the run of a key, because that is created, changed or deleted."""
        if (number := self._find(key)) is not None:
            self._remove(number)
        self._writes_left -= 1
        if self._writes_left <= 0:
            self._clear()

    def _find(self, key: bytes) -> int | None:
        number = bisect_right(self.starts, key) - 1
        return number if number >= 0 and ((stop := self._runs[number].stop) is None or key < stop) else None

    def _insert(self, start: bytes, run: _Run) -> None:
        if self._size_bytes + run.size_bytes > CACHE_BYTES_MAX:
            self._clear()
        number = bisect_right(self.starts, start)
        self.starts.insert(number, start)
        self._runs.insert(number, run)
        self._size_bytes += run.size_bytes

    def _remove(self, number: int) -> None:
        del self.starts[number]
        self._size_bytes -= self._runs.pop(number).size_bytes

    def _clear(self) -> None:
        self.starts = []
        self._runs = []
        self._size_bytes = 0


def _lower(key: bytes, end: bytes | None) -> bytes:
    return key if end is None else min(key, end)
