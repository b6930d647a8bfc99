"""A sorted set of all keys, in blocks that are sorted only when a range reads them.

A put adds a key to its block, and a range sorts the blocks that it reads. So neither pays for many other keys. A block
is a dict used as a list, because the garbage collector skips a dict of bytes. With lists or tuples, a million keys
would stop the event loop for 50 ms.

Each block knows when its last key was added. So a read of the past skips the blocks that have not changed since.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from typing import Final

from coord.protocol.markers import MARKER

BLOCK_KEYS_MAX: Final = 170
"""The most that fit into a dict of 256 slots."""
_TILDE: Final = MARKER[0]
"""A search for one byte takes a fifth of the time of a search for several."""

Block = dict[bytes, None]


class SortedKeys:
    """A sorted set of keys."""

    __slots__ = ("_added_at", "_blocks", "_firsts", "_is_sorted", "markers")

    def __init__(self, markers: SortedKeys | None = None) -> None:
        self.markers = markers
        """If given, it gets the keys that have `MARKER` too. So queues and jobs are found without a scan."""
        self._firsts: list[bytes] = [b""]
        """For each block, a bound that is at or below its keys, and above those of the block before."""
        self._blocks: list[Block] = [{}]
        self._is_sorted: list[bool] = [True]
        self._added_at: list[int] = [0]
        """For each block, a revision after which it has got no key."""

    @classmethod
    def of(cls, names: Sequence[bytes], added_at: Callable[[Block], int], *, with_markers: bool = False) -> SortedKeys:
        """Return a set of these keys, which must be sorted and distinct. `added_at` returns a block's revision."""
        keys = cls()
        if with_markers:
            keys.markers = cls.of([key for key in names if _TILDE in key and MARKER in key], added_at)
        if names:
            # Leave free slots in each block, so that the next puts do not split all of them.
            starts = range(0, len(names), BLOCK_KEYS_MAX * 3 // 4)
            keys._firsts = [b"", *[names[start] for start in starts[1:]]]
            keys._blocks = [dict.fromkeys(names[start : start + starts.step]) for start in starts]
            keys._is_sorted = [True] * len(starts)
            keys._added_at = list(map(added_at, keys._blocks))
        return keys

    def __len__(self) -> int:
        return sum(map(len, self._blocks))

    def add(self, key: bytes, revision: int) -> None:
        """Add a key. No earlier call had a higher revision."""
        number = bisect_right(self._firsts, key) - 1
        self._added_at[number] = revision
        block = self._blocks[number]
        if block and next(reversed(block)) > key:
            self._is_sorted[number] = False
        block[key] = None
        if len(block) > BLOCK_KEYS_MAX:
            self._split(number, key)
        if _TILDE in key and self.markers is not None and MARKER in key:
            self.markers.add(key, revision)

    def remove(self, key: bytes) -> None:
        """Remove a key that it has."""
        number = bisect_right(self._firsts, key) - 1
        block = self._blocks[number]
        del block[key]
        if number and len(block) < BLOCK_KEYS_MAX // 8:
            self._join(number)
        if _TILDE in key and self.markers is not None and MARKER in key:
            self.markers.remove(key)

    def count(self, start: bytes, end: bytes | None) -> int:
        """Return how many keys `[start, end)` has, without reading each."""
        if end is not None and end <= start:
            return 0
        below = self._place(start)
        first, last, above = below[0], len(self._blocks), 0
        if end is not None:
            last, above = self._place(end)
        return sum(map(len, self._blocks[first:last])) - below[1] + above

    def _place(self, key: bytes) -> tuple[int, int]:
        """Return the block of `key`, and how many of its keys are lower."""
        number = bisect_right(self._firsts, key) - 1
        return number, sum([other < key for other in self._blocks[number]])

    def slice(self, start: bytes, end: bytes | None, count: int, added_after: int = -1) -> list[bytes]:
        """Return up to `count` keys of `[start, end)` in order. An end of None is the end of the keyspace.

        Keys that were added up to the revision `added_after` may be left out.
        """
        found: list[bytes] = []
        first = bisect_right(self._firsts, start) - 1
        for number in range(first, len(self._blocks) if end is None else bisect_left(self._firsts, end)):
            if self._added_at[number] <= added_after:
                continue
            if len(found) >= count:
                break
            block = self._blocks[number]
            if not self._is_sorted[number]:
                block = self._blocks[number] = dict.fromkeys(sorted(block))
                self._is_sorted[number] = True
            if number == first and block and next(reversed(block)) < start:
                # Skip the block without reading its keys, which would cost cache misses.
                continue
            found += block
            if number == first:
                # Only the first block can hold keys below `start`. They must not count, or the caller would take the
                # answer for full.
                del found[: bisect_left(found, start)]
        # Only the last block can hold keys from `end` on.
        if end is not None:
            del found[bisect_left(found, end) :]
        del found[count:]
        return found

    def _split(self, number: int, added: bytes) -> None:
        keys = sorted(self._blocks[number])
        # If keys come in order, leave a full block behind. Otherwise, leave free slots in both halves.
        cut = len(keys) - 1 if added == keys[-1] else len(keys) // 2
        self._blocks[number : number + 1] = [dict.fromkeys(keys[:cut]), dict.fromkeys(keys[cut:])]
        self._is_sorted[number : number + 1] = [True, True]
        self._firsts.insert(number + 1, keys[cut])
        self._added_at.insert(number, self._added_at[number])

    def _join(self, number: int) -> None:
        """Merge a small block into the one before it, if both fit."""
        before, block = self._blocks[number - 1], self._blocks[number]
        if not block or len(before) + len(block) <= BLOCK_KEYS_MAX // 2:
            before.update(block)
            self._is_sorted[number - 1] &= self._is_sorted[number]
            self._added_at[number - 1] = max(self._added_at[number - 1 : number + 1])
            del self._blocks[number], self._is_sorted[number], self._firsts[number], self._added_at[number]
