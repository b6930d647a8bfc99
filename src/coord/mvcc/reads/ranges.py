"""Reads ranges at one revision, with etcd's filters, orders, limits and special cases."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Generator, Iterator, Sequence
from itertools import accumulate
from typing import Any, Final

from attrs import evolve

from coord import errors
from coord.codec import array_head, uint
from coord.limits import RANGE_PAGE_BYTES, RANGE_SLICE_BYTES, RANGE_SLICE_KEYS, REPLY_BYTES_MAX
from coord.mvcc.backend import Position
from coord.mvcc.index.key_index import Found, KeyIndex, KeyStates, pack_state
from coord.mvcc.index.sorted_keys import Search
from coord.mvcc.reads.counts import count_keys
from coord.mvcc.reads.sorting import Runs
from coord.mvcc.records import VALUE, decode_record, encode_record
from coord.mvcc.slicing import Steps
from coord.protocol.ranges import RangeRequest
from coord.types import SortOrder, SortTarget

type Read = Callable[[Sequence[Position]], list[bytes]]
"""A function that returns the records at the given positions, which must exist."""
RangeResult = tuple[list[bytes], bool, int]
"""`(records, more, count)`. As in etcd, `count` ignores the limit and the filters."""
_READ_RECORDS: Final = 32
"""The most records that are read at once. Their size is not known in advance, so they are few."""
SEARCH_LIMIT_MAX: Final = 100
SEARCH_BLOCKS_MIN: Final = 3
"""A range that spans fewer index blocks than this is scanned instead of searched for its oldest or newest keys. That is
faster, because a search reads whole blocks."""
RangeSteps = Steps[RangeResult]
Batch = list[bytes] | KeyStates
RangeSlices = Generator[Batch, None, tuple[bool, int]]
"""A generator that yields the records of a range in batches, in order, and returns `(more, count)`. An empty batch
tells the caller to let the event loop run."""
type _Pauses[Result] = Generator[list[bytes], None, Result]
"""A helper generator for `RangeSlices`. It yields only empty batches, which let the event loop run, and returns a
result."""


def is_in_key_order(request: RangeRequest) -> bool:
    """Return True if a range needs no sorting, and so no memory for each of its keys."""
    return request.sort_target == SortTarget.KEY and request.sort_order != SortOrder.DESCEND


def encode_range(result: RangeResult) -> bytes:
    """Return the encoded result of a range."""
    records, more, count = result
    tail = (b"\xf5" if more else b"\xf4", uint(count))
    return b"".join((b"\x83", array_head(len(records)), *records, *tail))


def _slice_sizes(wanted: int) -> Iterator[int]:
    """Yield the number of keys to fetch from the index in each step, doubling up to `RANGE_SLICE_KEYS`.

    `wanted` is how many keys the range expects to need, or 0 for all.
    """
    # Fetch a few more than wanted, because keys created after the read's revision will be filtered out.
    count = wanted + wanted // 8 + 8 if wanted > 0 else RANGE_SLICE_KEYS
    while True:
        yield (count := min(count, RANGE_SLICE_KEYS))
        count *= 2


class RangeReader:
    """Reads ranges from an index. `compacted` returns the compacted revision."""

    __slots__ = ("_compacted", "_index", "_read")

    def __init__(self, index: KeyIndex, read: Read, compacted: Callable[[], int]) -> None:
        self._index = index
        self._read = read
        self._compacted = compacted

    def pin(self, request: RangeRequest, revision: int) -> int:
        """Return the revision at which to serve `request`, given the store's current `revision`.

        Raises `compacted` and `future_revision`.
        """
        wanted = request.revision
        if wanted > revision:
            raise errors.future_revision()
        if wanted <= 0:
            wanted = revision
        self._check_compacted(wanted)
        return wanted

    def slices(self, request: RangeRequest, revision: int) -> RangeSlices:
        """Read a range of any size at a fixed revision, in batches.

        A step reads up to `RANGE_SLICE_KEYS` keys, and stops at the record that exceeds `RANGE_SLICE_BYTES`. Entries
        may be applied between steps without changing the result. If the revision is compacted meanwhile, this raises
        `compacted`, and never returns a partial result as if it were complete (S7).
        """
        if request.count_only:
            return self._only_count(request, revision)
        if not is_in_key_order(request):
            return self._sorted(request, revision)
        if request.keys_only and request.range_end and not request.has_filter:
            return self._only_keys(request, revision)
        return self._in_key_order(request, revision)

    def steps(self, request: RangeRequest, revision: int) -> RangeSteps:
        """Collect the slices of a range for one reply. Raises `answer_too_large`."""
        slices = self.slices(request, revision)
        records: list[bytes] = []
        total = 0
        while True:
            try:
                batch = list(next(slices))
            except StopIteration as stop:
                more, count = stop.value
                return records, more, count
            size = sum(map(len, batch))
            total += size
            if total > REPLY_BYTES_MAX:
                raise errors.answer_too_large()
            records += batch
            if not batch:
                yield

    def page(self, request: RangeRequest, revision: int) -> RangeSteps:
        """Read one page of a range in key order. `more` is True if the page size or the limit left keys out."""
        count = yield from self._count(request, revision, None)
        limit = max(request.limit, 0)
        records: list[bytes] = []
        size_bytes = 0
        more = False
        # Ask for one key more than the limit, to learn whether there are more. The loop then abandons the generator,
        # before it would count the remaining keys again.
        for batch in map(list, self.slices(evolve(request, limit=limit and limit + 1), revision)):
            if not batch:
                yield
                continue
            if more := size_bytes >= RANGE_PAGE_BYTES:
                break
            records += batch
            size_bytes += sum(map(len, batch))
            if more := 0 < limit < len(records):
                break
        return records[: limit or None], more, count

    def _check_compacted(self, revision: int) -> None:
        if revision < self._compacted():
            raise errors.compacted(self._compacted())

    def _keys(self, request: RangeRequest, revision: int, wanted: int = 0) -> Iterator[list[bytes]]:
        """Yield the range's keys in batches. They include all that exist at `revision`, and possibly others.

        `wanted` is how many keys the caller expects to need, or 0 for all.
        """
        if not request.range_end:
            yield [request.key]
            return
        start, end = request.interval
        for count in _slice_sizes(wanted):
            if keys := self._index.slice(start, end, count, revision):
                yield keys
            if len(keys) < count:
                return
            start = keys[-1] + b"\0"

    def _found(self, keys: list[bytes], revision: int) -> list[Found]:
        """Return the keys that exist at the revision, with their positions. S7: each step checks for compaction."""
        self._check_compacted(revision)
        return self._index.found_at(keys, revision)

    def _positions(self, keys: list[bytes], revision: int) -> list[Position]:
        """Return the record positions of those `keys` that exist at `revision`.

        Raises `ApiError` if that revision has been compacted.
        """
        self._check_compacted(revision)
        return self._index.positions_at(keys, revision)

    def _living(self, keys: list[bytes], revision: int) -> list[bytes]:
        """Return those of `keys` that exist at `revision`. Raises `compacted`."""
        self._check_compacted(revision)
        return self._index.keys_at(keys, revision)

    def _count[Pause](self, request: RangeRequest, revision: int, pause: Pause) -> Generator[Pause, None, int]:
        if not request.range_end:
            return len(self._living([request.key], revision))
        return (yield from self._paused(count_keys(self._index, *request.interval, revision), revision, pause))

    def _paused[Result, Pause](
        self, steps: Steps[Result], revision: int, pause: Pause
    ) -> Generator[Pause, None, Result]:
        while True:
            self._check_compacted(revision)
            try:
                next(steps)
            except StopIteration as stop:
                result: Result = stop.value
                return result
            yield pause

    def _only_count(self, request: RangeRequest, revision: int) -> RangeSlices:
        return False, (yield from self._count(request, revision, list[bytes]()))

    def _only_keys(self, request: RangeRequest, revision: int) -> RangeSlices:
        start, end = request.interval
        count = 0
        sizes = _slice_sizes(request.limit)
        while True:
            self._check_compacted(revision)
            found, changed, stop = self._index.list_at(start, end, next(sizes), revision)
            count += len(found)
            if 0 < request.limit < count:
                found = found[: request.limit - count]
                yield from self._batches(found, changed[: bisect_left(changed, len(found))], revision)
                return True, (yield from self._count(request, revision, list[bytes]()))
            yield from self._batches(found, changed, revision)
            if stop is None or stop == end:
                return False, count
            start = stop
            yield []

    def _in_key_order(self, request: RangeRequest, revision: int) -> RangeSlices:
        count = taken = 0
        # A keys-only range is answered from the index, so `read` takes keys. Otherwise it takes record positions, and
        # reads the records.
        read: Callable[[list[Any], int], Iterator[Batch]] = self._states if request.keys_only else self._records
        for number, keys in enumerate(self._keys(request, revision, 0 if request.has_filter else request.limit)):
            if number:
                yield []
            if request.has_filter:
                found = self._found(keys, revision)
                count += len(found)
                found = yield from self._filtered(request, found, revision)
                chosen: list[Any] = [key if request.keys_only else position for key, position, _, _ in found]
            else:
                chosen = self._living(keys, revision) if request.keys_only else self._positions(keys, revision)
                count += len(chosen)
            left = request.limit - taken if request.limit > 0 else len(chosen)
            taken += len(chosen)
            yield from read(chosen[:left], revision)
            if left < len(chosen):
                return True, (yield from self._count(request, revision, list[bytes]()))
        return False, count

    def _sorted(self, request: RangeRequest, revision: int) -> RangeSlices:
        count = passed = 0
        limit = request.limit if request.limit > 0 else None
        # As in etcd, a request with a sort target other than the key, but no sort order and no revision filter, sorts
        # only the first `limit + 1` keys.
        cut_first = request.sort_order == SortOrder.NONE and limit is not None and not request.has_filter
        runs = Runs(request.sort_order == SortOrder.DESCEND, limit, lambda position: self._value(position, revision))
        # The sorter stores only positions, not keys. For a keys-only range, collect the keys in this list, and give the
        # sorter their list indexes in place of positions.
        names: list[bytes] | None = [] if request.keys_only and request.sort_target != SortTarget.VALUE else None
        candidates = None if cut_first else (yield from self._candidates(request, revision))
        for number, keys in enumerate(candidates or self._keys(request, revision)):
            if number:
                yield []
            found = self._found(keys, revision)
            count += len(found)
            if cut_first and limit is not None:
                found = found[: max(0, limit + 1 - passed)]
            found = yield from self._filtered(request, found, revision)
            if names is None:
                positions = [position for _, position, _, _ in found]
            else:
                positions = [(place, 0) for place in range(passed, passed + len(found))]
                names += [key for key, _, _, _ in found]
            yield from self._add_runs(runs, request.sort_target, found, positions, passed, revision)
            passed += len(found)
        if candidates is not None:
            passed = count = yield from self._count(request, revision, list[bytes]())
        for positions in runs.merged():
            if not positions:
                yield []
            elif names is not None:
                yield from self._states([names[place] for place, _ in positions], revision)
            else:
                for batch in self._records(positions, revision):
                    yield (
                        [encode_record(*decode_record(one)[:VALUE], b"") for one in batch]
                        if request.keys_only
                        else batch
                    )
        return limit is not None and passed > limit, count

    def _candidates(self, request: RangeRequest, revision: int) -> _Pauses[Iterator[list[bytes]] | None]:
        """Find a few candidate keys that include the result of a limited range sorted by create revision.

        Return them in batches, or None if the whole range must be scanned. A queue asks for its oldest keys again and
        again, and scanning would make it slower the larger its backlog is.
        """
        if request.sort_target != SortTarget.CREATE or not 0 < request.limit <= SEARCH_LIMIT_MAX or request.has_filter:
            return None
        index = self._index
        if index.keys.count_blocks(*request.interval) < SEARCH_BLOCKS_MIN:
            return None
        search = Search(*request.interval, request.limit, revision, request.sort_order == SortOrder.DESCEND)
        found = yield from self._paused(index.keys.search(search, index.create_revision), revision, list[bytes]())
        return None if found is None else self._with_deleted(request, sorted(found), search)

    def _with_deleted(self, request: RangeRequest, found: list[bytes], search: Search) -> Iterator[list[bytes]]:
        """Yield `found` in batches, plus the keys that the search missed because they were deleted since."""
        start = search.start
        restores = self._index.restores
        while not self._index.has_same_keys(search.revision):
            if self._index.restores != restores:
                # A write was rolled back since the index was searched for the oldest or newest keys. Its deletes may
                # have hidden keys from that search, and after the rollback those keys are not in the index's set of
                # deleted keys either. So scan the rest of the range.
                yield from self._keys(evolve(request, key=start), search.revision)
                return
            _, near, stop = self._index.near_changes(start, search.end, search.revision, RANGE_SLICE_KEYS)
            if stop is None or stop == search.end:
                found = sorted({*found, *near})
                break
            cut = bisect_left(found, stop)
            yield sorted({*found[:cut], *near})
            start = stop
            found = found[cut:]
        yield found

    def _add_runs(
        self, runs: Runs, target: int, found: list[Found], positions: list[Position], first: int, revision: int
    ) -> _Pauses[None]:
        """Sort the batch of keys `found` by `target`, and add it to the merge sort `runs`.

        `first` is the number of keys in the earlier batches of this range.
        """
        if target == SortTarget.VALUE:
            begin = 0
            for batch in self._records(positions, revision):
                if batch:
                    runs.add_values([decode_record(one)[VALUE] for one in batch], positions[begin : begin + len(batch)])
                    begin += len(batch)
                else:
                    yield []
        elif target == SortTarget.KEY:
            runs.add_numbers(range(first, first + len(found)), positions)
        elif target == SortTarget.MOD:
            runs.add_numbers([mod for _, (mod, _), _, _ in found], positions)
        else:
            found = yield from self._with_versions(found, revision)
            runs.add_numbers([one[2] if target == SortTarget.CREATE else one[3] for one in found], positions)

    def _states(self, keys: list[bytes], revision: int) -> Iterator[Batch]:
        """Yield `keys`, which must exist at `revision`, in batches, with their revisions, versions and leases."""
        self._check_compacted(revision)
        return self._batches(*self._index.states_at(keys, revision), revision)

    def _batches(self, found: KeyStates, changed: list[int], revision: int) -> Iterator[Batch]:
        """Yield keys with their states at `revision`, with an empty batch (a pause) after each `RANGE_SLICE_BYTES`.

        The index has only the newest state of a key. `changed` lists the indexes of the keys modified since `revision`,
        whose older state must be read from their records.
        """
        if changed:
            older = yield from self._older_states([found.keys[place] for place in changed], revision)
            found = found.with_states(dict(zip(changed, older, strict=True)))
        while sum(found.key_sizes) > RANGE_SLICE_BYTES:
            count = bisect_left(list(accumulate(found.key_sizes)), RANGE_SLICE_BYTES) + 1
            yield found[:count]
            if found := found[count:]:
                yield []
        if found:
            yield found

    def _older_states(self, keys: list[bytes], revision: int) -> _Pauses[list[bytes]]:
        positions = self._positions(keys, revision)
        states: list[bytes] = []
        for batch in self._records(positions, revision):
            for key, create, _, version, lease, value in map(decode_record, batch):
                states.append(pack_state((*positions[len(states)], create, version, lease), len(key) + len(value)))
            if not batch:
                yield []
        return states

    def _records(self, positions: Sequence[Position], revision: int) -> Iterator[list[bytes]]:
        """Yield the records at `positions` in batches, with an empty batch (a pause) per `RANGE_SLICE_BYTES`."""
        begin = 0
        at_once = _READ_RECORDS // 8
        while begin < len(positions):
            self._check_compacted(revision)
            batch: list[bytes] = []
            left = RANGE_SLICE_BYTES
            while left > 0 and begin < len(positions):
                read = self._read(positions[begin : begin + at_once])
                size = sum(map(len, read))
                at_once = max(1, min(_READ_RECORDS, RANGE_SLICE_BYTES * len(read) // size))
                while size - len(read[-1]) >= left:
                    # Drop the records beyond this batch's byte limit, and read them again for the next batch. This
                    # keeps little in memory while a slow client consumes the response.
                    size -= len(read.pop())
                batch += read
                begin += len(read)
                left -= size
            yield batch
            if left <= 0:
                yield []

    def _filtered(self, request: RangeRequest, found: list[Found], revision: int) -> _Pauses[list[Found]]:
        """Return the items of `found` that pass the request's min and max filters on mod and create revision."""
        low = request.min_mod_revision
        high = request.max_mod_revision
        if low or high:
            found = [one for one in found if low <= one[1][0] and (not high or one[1][0] <= high)]
        low = request.min_create_revision
        high = request.max_create_revision
        if low or high:
            found = yield from self._with_versions(found, revision)
            found = [one for one in found if low <= one[2] and (not high or one[2] <= high)]
        return found

    def _with_versions(self, found: list[Found], revision: int) -> _Pauses[list[Found]]:
        """Return `found` with the missing create revisions and versions filled in from the records.

        Records are read only where the index lacks these fields. Every waiter for a lock filters by create revision,
        and reading a queue of a thousand records would take 10 ms.
        """
        known: dict[bytes, tuple[int, int]] = {}
        for batch in self._records([position for _, position, create, _ in found if not create], revision):
            for key, create, _, version, _, _ in map(decode_record, batch):
                known[key] = create, version
            if not batch:
                yield []
        return [one if one[2] else (one[0], one[1], *known[one[0]]) for one in found] if known else found

    def _value(self, position: Position, revision: int) -> bytes:
        self._check_compacted(revision)
        return decode_record(self._read((position,))[0])[VALUE]
