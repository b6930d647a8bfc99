"""A sorted set of keys, divided into blocks that are sorted lazily, when a range reads them.

A put appends a key to its block, and a range sorts only the blocks that it reads. So the cost of neither grows with the
number of other keys. A block is a dict used as a list, so that removing a key needs no search.

Each block has a lower and an upper bound for the revisions at which its keys were added. So a read of the past skips
the blocks that have not changed since, and a search for the oldest keys skips blocks that have only newer ones. Such a
search sorts a block by age, and later puts and deletes preserve that order. Groups of blocks have a cached summary, so
that no read visits every block. Writes only invalidate summaries and leave the bounds loose. The next read that needs
them recomputes them.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from heapq import heapify, heappop, heappush
from itertools import accumulate, islice
from typing import Any, Final, NamedTuple

from coord.mvcc.slicing import Steps
from coord.protocol.markers import MARKER

BLOCK_KEYS_MAX: Final = 170
"""The most keys in one block. It is the most that a CPython dict of 256 slots holds without being resized."""
GROUP_BLOCKS: Final = 128
SPARE_BLOCKS: Final = 64
"""How many extra blocks one step of a search may read without finding results, before it yields or gives up. They take
about 3 ms."""
_BLOCK_WORK: Final = 8
"""The cost of reading a whole block during a search, in units of the cost of checking only its first key."""
_TILDE: Final = MARKER[0]
"""The first byte of `MARKER`. Keys are tested for it first, because searching for one byte takes a fifth of the time of
searching for the whole marker."""

KeyBlock = dict[bytes, None]


class Summary(NamedTuple):
    """A summary of the blocks `[begin, stop)`: their number of keys, and bounds on when those were added."""

    begin: int
    stop: int
    size: int
    added_from: int
    added_at: int


class Search(NamedTuple):
    """Asks for the `limit` oldest or newest keys of `[start, end)` that were added up to `revision`."""

    start: bytes
    end: bytes | None
    limit: int
    revision: int
    is_descending: bool


class SortedKeys:
    """A sorted set of keys."""

    __slots__ = ("_added_at", "_added_from", "_blocks", "_firsts", "_is_by_age", "_is_sorted", "_summaries", "markers")

    def __init__(self, markers: SortedKeys | None = None) -> None:
        self.markers = markers
        """An optional second set, which also receives every key that contains `MARKER`. It lets queues and jobs be
        found without scanning all keys."""
        self._firsts: list[bytes] = [b""]
        """For each block, a bound that is at or below its keys, and above those of the block before."""
        self._blocks: list[KeyBlock] = [{}]
        self._is_sorted: list[bool] = [True]
        self._is_by_age: list[bool] = [True]
        """For each block, whether its keys are in the order in which they were added."""
        self._added_at: list[int] = [0]
        """For each block, a revision after which none of its keys was added."""
        self._added_from: list[int] = [0]
        """For each block of adjacent keys, a lower bound on the revisions at which its keys were added."""
        self._summaries: dict[int, Summary | None] = {}
        """The cached summary of each group of `GROUP_BLOCKS` blocks, by group number. It is None after a write to the
        group."""

    @classmethod
    def of(
        cls, names: Sequence[bytes], bounds_of: Callable[[KeyBlock], tuple[int, int]], *, with_markers: bool = False
    ) -> SortedKeys:
        """Build a set from `names`, which must be sorted and distinct.

        `bounds_of` returns the lowest and the highest revision at which the keys of a block were added.
        """
        keys = cls()
        if with_markers:
            keys.markers = cls.of([key for key in names if _TILDE in key and MARKER in key], bounds_of)
        if names:
            # Leave free slots in each block, so that the next puts do not split all of them.
            starts = range(0, len(names), BLOCK_KEYS_MAX * 3 // 4)
            keys._firsts = [b"", *[names[start] for start in starts[1:]]]
            keys._blocks = [dict.fromkeys(names[start : start + starts.step]) for start in starts]
            keys._is_sorted = [True] * len(starts)
            keys._is_by_age = [False] * len(starts)
            keys._added_from, keys._added_at = map(list, zip(*map(bounds_of, keys._blocks), strict=True))
        return keys

    def __len__(self) -> int:
        return sum(map(len, self._blocks))

    def add(self, key: bytes, revision: int) -> None:
        """Add a key at `revision`, which must not be lower than in any earlier call."""
        number = bisect_right(self._firsts, key) - 1
        self._added_at[number] = revision
        self._summaries[number // GROUP_BLOCKS] = None
        block = self._blocks[number]
        if block and next(reversed(block)) > key:
            self._is_sorted[number] = False
        block[key] = None
        if len(block) > BLOCK_KEYS_MAX:
            self._split(number, key)
        if _TILDE in key and self.markers is not None and MARKER in key:
            self.markers.add(key, revision)

    def backdate(self, key: bytes, revision: int) -> None:
        """Treat a key that was just added as added at the earlier `revision`. This is used to undo a delete."""
        number = bisect_right(self._firsts, key) - 1
        self._added_from[number] = min(self._added_from[number], revision)
        self._is_by_age[number] = False

    def remove(self, key: bytes) -> None:
        """Remove a key, which must be in the set."""
        number = bisect_right(self._firsts, key) - 1
        block = self._blocks[number]
        del block[key]
        self._summaries[number // GROUP_BLOCKS] = None
        if number and len(block) < BLOCK_KEYS_MAX // 8:
            self._join(number)
        if _TILDE in key and self.markers is not None and MARKER in key:
            self.markers.remove(key)

    def count(self, start: bytes, end: bytes | None) -> int:
        """Return how many keys `[start, end)` has, without reading each."""
        if end is not None and end <= start:
            return 0
        below = self._place(start)
        first = below[0]
        last = len(self._blocks)
        above = 0
        if end is not None:
            last, above = self._place(end)
        if last - first < GROUP_BLOCKS:
            return sum(map(len, self._blocks[first:last])) - below[1] + above
        return sum([group.size for group in self._groups(first, last)]) - below[1] + above

    def count_each(self, intervals: Iterable[tuple[bytes, bytes | None]]) -> Iterator[int]:
        """Yield `count` for each interval. This is much faster for thousands, since it reads no block twice."""
        before = [0, *accumulate(map(len, self._blocks))]
        in_order = cache(lambda number: sorted(self._blocks[number]))

        def rank(key: bytes) -> int:
            number = bisect_right(self._firsts, key) - 1
            return before[number] + bisect_left(in_order(number), key)

        for start, end in intervals:
            yield max(0, (before[-1] if end is None else rank(end)) - rank(start))

    def count_blocks(self, start: bytes, end: bytes | None) -> int:
        """Return about how many blocks `[start, end)` has. This is much cheaper than `count`."""
        return (len(self._blocks) if end is None else bisect_left(self._firsts, end)) - bisect_left(self._firsts, start)

    def _place(self, key: bytes) -> tuple[int, int]:
        """Return the index of the block that `key` belongs in, and how many keys of that block are below `key`."""
        number = bisect_right(self._firsts, key) - 1
        return number, sum([other < key for other in self._blocks[number]])

    def slice(self, start: bytes, end: bytes | None, count: int, added_after: int = -1) -> list[bytes]:
        """Return up to `count` keys of `[start, end)` in order. An end of None is the end of the keyspace.

        Keys that were added up to the revision `added_after` may be left out.
        """
        found: list[bytes] = []
        first = bisect_right(self._firsts, start) - 1
        last = len(self._blocks) if end is None else bisect_left(self._firsts, end)
        numbers: Iterable[int] = range(first, last)
        if added_after >= 0 and last - first >= GROUP_BLOCKS:
            changed = (group for group in self._groups(first, last) if group.added_at > added_after)
            numbers = (number for group in changed for number in range(group.begin, group.stop))
        for number in numbers:
            if self._added_at[number] <= added_after:
                continue
            if len(found) >= count:
                break
            block = self._blocks[number]
            if not self._is_sorted[number]:
                block = self._blocks[number] = dict.fromkeys(sorted(block))
                self._is_sorted[number] = True
                self._is_by_age[number] = False
            if number == first and block and next(reversed(block)) < start:
                # All keys of this block are below `start`. Skip it without reading them, which would cost CPU cache
                # misses.
                continue
            found += block
            if number == first:
                # Only the first block can hold keys below `start`. Remove them now, so that they do not count towards
                # `count` and end the scan too early.
                del found[: bisect_left(found, start)]
        # Only the last block can hold keys from `end` on.
        if end is not None:
            del found[bisect_left(found, end) :]
        del found[count:]
        return found

    def search(self, search: Search, revision_of: Callable[[bytes], int]) -> Steps[list[bytes] | None]:
        """Return the oldest or newest keys that `search` asks for, or None if the caller should scan instead.

        That happens if the blocks' revision bounds do not narrow the search enough. The result reflects the set at the
        last step. `revision_of` returns the revision at which a key was added. Ties go to the lower key.
        """
        # Each step restarts the search, because the blocks may have changed while it yielded. It still makes progress,
        # since the previous step tightened the blocks' revision bounds.
        for _ in range(len(self._blocks)):
            found, has_tightened = self._search(search, revision_of)
            if found is not None or not has_tightened:
                return found
            yield
        return None

    def _search(self, search: Search, revision_of: Callable[[bytes], int]) -> tuple[list[bytes] | None, bool]:
        """Run one step of a best-first search over the blocks, ordered by their revision bounds.

        Return the keys, or None if the step's work limit was reached, and whether any bound was tightened.
        """
        firsts = self._firsts
        is_descending = search.is_descending
        sign, best, bounds = (-1, max, self._added_at) if is_descending else (1, min, self._added_from)
        last = len(firsts) if search.end is None else bisect_left(firsts, search.end)
        # A heap item is `(rank, key, begin, stop)`. It stands for the unread blocks `[begin, stop)` or, if `begin ==
        # stop`, for the single key `key`.
        heap = [
            (-added_at if is_descending else added_from, firsts[begin], begin, stop)
            for begin, stop, _, added_from, added_at in self._groups(bisect_right(firsts, search.start) - 1, last)
        ]
        heapify(heap)
        found: list[bytes] = []
        has_tightened = False
        work_left = (2 * search.limit + SPARE_BLOCKS) * _BLOCK_WORK
        while heap and len(found) < search.limit:
            rank, key, begin, stop = heappop(heap)
            if begin == stop:
                found.append(key)
                continue
            if work_left <= 0:
                return None, has_tightened
            number = bounds.index(sign * rank, begin, stop)
            work_left -= 1 if self._is_by_age[number] else _BLOCK_WORK
            block = self._by_age(number, revision_of)
            if block and (exact := revision_of(next(reversed(block) if is_descending else iter(block)))) != sign * rank:
                bounds[number] = exact
                has_tightened = True
                self._summaries[number // GROUP_BLOCKS] = None
                runs = [(begin, stop)]
            else:
                work_left -= _BLOCK_WORK
                for item in _best_of(block, search, search.limit - len(found), revision_of):
                    heappush(heap, (*item, 0, 0))
                runs = [(begin, number), (number + 1, stop)]
            for low, high in runs:
                if low < high:
                    heappush(heap, (sign * best(bounds[low:high]), firsts[low], low, high))
        return found, has_tightened

    def _by_age(self, number: int, revision_of: Callable[[bytes], int]) -> KeyBlock:
        if not self._is_by_age[number]:
            self._blocks[number] = dict.fromkeys(sorted(self._blocks[number], key=revision_of))
            self._is_by_age[number] = True
            self._is_sorted[number] = False
        return self._blocks[number]

    def _groups(self, first: int, last: int) -> Iterator[Summary]:
        """Yield the summaries of the blocks from `first` to before `last`."""
        while first < last:
            group = first // GROUP_BLOCKS
            stop = min((group + 1) * GROUP_BLOCKS, last)
            summary = self._summaries.get(group)
            if summary is None or summary.begin != first or summary.stop != stop:
                size = sum(map(len, self._blocks[first:stop]))
                bounds = min(self._added_from[first:stop]), max(self._added_at[first:stop])
                summary = self._summaries[group] = Summary(first, stop, size, *bounds)
            yield summary
            first = stop

    def _split(self, number: int, added: bytes) -> None:
        block = self._blocks[number]
        # If keys are added in ascending order, split at the new key, which leaves a full block behind. Otherwise split
        # near the median, so that both halves have room.
        sample = sorted(islice(block, 0, None, 4))
        cut = added if added >= sample[-1] and added == max(block) else sample[len(sample) // 2]
        # Both halves keep the keys in their current order, so that a block sorted by age stays sorted.
        self._blocks[number : number + 1] = [
            {key: None for key in block if key < cut},
            {key: None for key in block if key >= cut},
        ]
        self._firsts.insert(number + 1, cut)
        for column in self._columns():
            column[number:number] = column[number : number + 1]
        self._summaries = {}

    def _join(self, number: int) -> None:
        """Merge a small block into the one before it, if both fit."""
        before = self._blocks[number - 1]
        block = self._blocks[number]
        if not block or len(before) + len(block) <= BLOCK_KEYS_MAX // 2:
            before.update(block)
            self._is_sorted[number - 1] &= self._is_sorted[number]
            self._is_by_age[number - 1] &= not block
            self._added_at[number - 1] = max(self._added_at[number - 1 : number + 1])
            self._added_from[number - 1] = min(self._added_from[number - 1 : number + 1])
            del self._blocks[number], self._firsts[number]
            for column in self._columns():
                del column[number]
            self._summaries = {}

    def _columns(self) -> tuple[list[Any], ...]:
        return self._is_sorted, self._is_by_age, self._added_from, self._added_at


def _best_of(
    block: KeyBlock, search: Search, count: int, revision_of: Callable[[bytes], int]
) -> list[tuple[int, bytes]]:
    """Return `(rank, key)` for the `count` oldest or newest matching keys of a block, plus any ties.

    The block must be sorted by age.
    """
    start, end, _, revision, is_descending = search
    found: list[tuple[int, bytes]] = []
    for key in reversed(block) if is_descending else block:
        if start <= key and (end is None or key < end) and (added := revision_of(key)) <= revision:
            rank = -added if is_descending else added
            if len(found) >= count and rank != found[-1][0]:
                break
            found.append((rank, key))
    return found
