"""A cache that speeds up repeated keys-only listings. It holds "runs" of adjacent keys with their packed states.

The index's keys and states are scattered over memory, so CPU cache misses take most of the time of a listing. A run
stores them compactly, in two byte strings.

A run holds all current keys of an interval, so each write evicts the run that covers its key. The contents of the cache
differ between members, and no result depends on them (S15).
"""

from __future__ import annotations

import marshal
from bisect import bisect_left, bisect_right
from itertools import pairwise
from typing import Final, NamedTuple

RUN_KEYS: Final = 128
"""The most keys in one cached run. A write evicts a whole run, so the next listing must look up this many keys
again."""
RUN_KEY_BYTES_MAX: Final = 256 * RUN_KEYS
"""A run whose keys total more bytes than this is not cached, because one step of a read would copy too much."""
CACHE_BYTES_MAX: Final = 3 << 20
"""The size limit of the cache, which is enough for about 35 000 keys of 42 bytes."""
WRITES_MAX: Final = 20_000
"""The cache is cleared after this many writes without a listing. Every write must check a non-empty cache, so one
listing would otherwise slow down writes forever."""
_RUN_OVERHEAD_BYTES: Final = 300
_PLAIN_FORMAT: Final = 2
"""The `marshal` format version to use. Later versions look for objects that occur twice, which takes longer than the
copying itself."""


class _Run(NamedTuple):
    stop: bytes | None
    keys: bytes
    states: bytes
    revision: int
    """This cached run of adjacent keys is valid for reads at this revision or later, because no key in its interval has
    changed since."""
    size_bytes: int


class ListCache:
    """Caches sorted, non-overlapping runs of adjacent keys. A `stop` or `end` of None is the end of the keyspace."""

    __slots__ = ("_runs", "_size_bytes", "_state_bytes", "_writes_left", "starts")

    def __init__(self, state_bytes: int) -> None:
        self.starts: list[bytes] = []
        """The start key of each cached run, in order. While this is empty, writes can skip calling `drop`."""
        self._runs: list[_Run] = []
        self._state_bytes = state_bytes
        self._size_bytes = self._writes_left = 0

    def get(
        self, start: bytes, end: bytes | None, count: int, revision: int
    ) -> tuple[list[bytes] | None, bytes, bytes | None]:
        """Return `(keys, states, stop)`, with up to `count` cached keys that cover `[start, stop)`.

        `stop` is at most `end`. On a cache miss, `keys` is None, and `stop` is where the next cached run begins, or
        `end`.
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
        """Cache `keys`, which are all keys in `[start, stop)`, and their packed index `states`.

        Call this after a miss in `get`. No key in that interval may have changed after `revision`.
        """
        if len(keys) < RUN_KEYS // 4:
            # Do not cache short listings. Locks and queues make them constantly, and every write would then have to
            # check the cache.
            return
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
        """Evict the cached run that covers `key`, because that key is being created, changed or deleted."""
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
