"""Finds the most recent writes to a range of keys, including keys that no longer exist.

The index is ordered by key and not by revision. So the search scans all keys of the range in slices, and then reads the
positions of the most recently written ones. Scanning again for each page would make a long listing take quadratic time,
so the other keys are kept for the next page.

One response covers a limited number of keys, and the client merges the responses. The keys of a wider range are too
many to keep. There the search first reads the store backwards, and scans only if that finds too little.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from typing import Final

from attrs import define, field

from coord import errors
from coord.codec import NULL, array_head, decode_trusted, encode, uint
from coord.limits import PAST_PAGE_BYTES, PAST_PAGE_ITEMS, WRITES_LISTINGS_KEPT, WRITES_PAGE_KEYS
from coord.mvcc.backend import Position
from coord.mvcc.index.key_index import DELETED, POSITION
from coord.mvcc.machine import StateMachine
from coord.mvcc.records import KEY, decode_record, encode_record
from coord.mvcc.revisions.history import slices
from coord.mvcc.revisions.past import was_written_at
from coord.mvcc.slicing import SliceBudget, Steps, slice_keys
from coord.protocol.intervals import interval

_TRIAL_SHARE: Final = 1 / 32
"""How many records the search reads backwards without finding a write, as a share of `WRITES_PAGE_KEYS`. That is all
that it wastes on a quiet range."""


@define
class _Write:
    """The puts and deletes that one revision made within the searched range of keys."""

    puts: int = 0
    deletes: int = 0
    keys: list[tuple[bytes, Position]] = field(factory=list)


@define
class _Search:
    """Keeps the newest `limit` writes among the revisions above `after`, up to `until`."""

    machine: StateMachine
    after: int
    """Only revisions above this one are considered. It rises as older writes are evicted from the results, so that most
    keys are ruled out by one comparison."""
    until: int
    limit: int
    keys_max: int
    budget: SliceBudget = field(factory=SliceBudget)
    writes: dict[int, _Write] = field(factory=dict)
    candidates: list[tuple[int, bytes]] = field(factory=list)
    """A heap of `(-revision, key)` for the keys that are still to be read. A key has no write to find above its
    revision."""
    older: int = 0
    """The newest revision that did not fit into the results, or 0 if all did."""
    _revisions: list[int] = field(factory=list)
    """The keys of `writes` as a min-heap, so that the oldest revision can be evicted quickly."""
    _read_keys: list[bytes] = field(factory=list)

    def scan(self, start: bytes, end: bytes | None) -> Steps[bytes]:
        """Find the candidates in the index. Return the key with which the next request goes on, or b"" at the end."""
        index = self.machine.index
        scanned = 0
        while (keys := index.stored_keys(start, end, slice_keys())) and scanned < WRITES_PAGE_KEYS:
            written = index.written_around(keys, self.after, self.until)
            self.candidates += [(-mod, key) for mod, key in written]
            scanned += len(keys)
            start = keys[-1] + b"\0"
            if self.budget.should_yield(1 + (len(keys) >> 2)):
                yield
        heapify(self.candidates)
        return start if keys else b""

    def read_backwards(self, start: bytes, end: bytes | None, key_count: int) -> Steps[bool]:
        """Find the candidates in the store's newest records. Return False if scanning `key_count` keys is cheaper."""
        found: dict[bytes, int] = {}
        revisions: set[int] = set()
        work = 0
        last = self.until
        span = 1
        while last > self.after and len(revisions) <= self.limit and work < WRITES_PAGE_KEYS // 2:
            # The store can only be read forwards, so read it in spans of revisions that take about one slice each.
            first = max(last - span, self.after) + 1
            work_before = work
            for records in slices(self.machine.backend, first, last, slice_keys()):
                for revision, _, record in records:
                    if start <= (key := decode_trusted(record)[KEY]) and (end is None or key < end):
                        found[key] = max(revision, found.get(key, 0))
                        revisions.add(revision)
                weight = 1 + sum([1 + (len(record) >> 10) for _, _, record in records])
                work += weight
                # A scan finds a whole page, so each key that is found here may cost its share of that scan.
                earned = max(len(found), len(revisions)) * key_count / self.limit
                if work > min(WRITES_PAGE_KEYS * _TRIAL_SHARE + earned, WRITES_PAGE_KEYS):
                    return False
                if self.budget.should_yield(weight >> 1):
                    yield
            last = first - 1
            span = 2 * span if 2 * (work - work_before) < slice_keys() else (span + 1) // 2
        if last > self.after:
            self.after = self.older = last
        self.candidates = [(-revision, key) for key, revision in found.items()]
        heapify(self.candidates)
        return True

    def read_candidates(self) -> Steps[None]:
        """Fill `writes`. The most recently written keys come first, so that most others need not be read."""
        while self.candidates and -self.candidates[0][0] > self.after:
            self._read_keys.append(key := heappop(self.candidates)[1])
            self._add_key(key)
            if self.budget.should_yield(3):
                yield

    def put_back(self) -> Steps[None]:
        """Make candidates again of the keys that were read, if they have writes that did not fit into the page."""
        for key in self._read_keys:
            if packed := self.machine.index.positions_kept(key, self.machine.compact_revision, self.older):
                heappush(self.candidates, (-POSITION.unpack_from(packed, -POSITION.size)[0], key))
            if self.budget.should_yield(1 + (len(packed) >> 14)):
                yield

    def _add_key(self, key: bytes) -> None:
        packed = self.machine.index.positions_kept(key, self.machine.compact_revision, self.until)
        self.budget.work += len(packed) >> 14
        for at in reversed(range(0, len(packed), POSITION.size)):
            revision, sub = POSITION.unpack_from(packed, at)
            if revision <= self.after:
                return
            self.budget.work += 1
            if (write := self.writes.get(revision)) is None:
                write = self.writes[revision] = _Write()
                heappush(self._revisions, revision)
            if sub >= DELETED:
                write.deletes += 1
            else:
                write.puts += 1
            if len(write.keys) < self.keys_max:
                write.keys.append((key, (revision, sub & ~DELETED)))
            if len(self.writes) > self.limit:
                self.after = self.older = heappop(self._revisions)
                del self.writes[self.older]


def newest_writes(
    machine: StateMachine,
    key: bytes,
    range_end: bytes,
    after: int = 0,
    until: int = 0,
    limit: int = 0,
    keys_max: int = 0,
    with_values: bool = False,
) -> Steps[bytes]:
    """Return one page of the newest writes to a range, as coord.cddl's `newest-writes-result`.

    Raises `ApiError` for an empty key or a future revision.
    """
    if not key:
        raise errors.empty_key()
    if until > machine.revision:
        raise errors.future_revision()
    limit = min(limit or PAST_PAGE_ITEMS, PAST_PAGE_ITEMS)
    search = _Search(machine, after, until or machine.revision, limit, min(keys_max or 1, PAST_PAGE_ITEMS))
    start, end = interval(key, range_end)
    listings = machine.index.listings
    rest = b""
    has_all_keys = True
    if (kept := listings.pop((start, end, after, search.until), None)) is not None:
        search.candidates = kept
    else:
        key_count = machine.index.count_stored(start, end)
        has_all_keys = key_count <= WRITES_PAGE_KEYS
        if has_all_keys or not (yield from search.read_backwards(start, end, key_count)):
            rest = yield from search.scan(start, end)
    yield from search.read_candidates()
    rows = yield from _rows(search, with_values=with_values)
    # A client that asks for less than a full page is unlikely to ask for the next one.
    if has_all_keys and not rest and search.older and limit == PAST_PAGE_ITEMS:
        yield from search.put_back()
        listings[start, end, after, search.older] = search.candidates
        if len(listings) > WRITES_LISTINGS_KEPT:
            del listings[next(iter(listings))]
    compacted = uint(max(machine.compact_revision, 0))
    tail = uint(search.until), uint(search.older), encode(rest), compacted
    return b"".join((b"\x85", array_head(len(rows)), *rows, *tail))


def _rows(search: _Search, *, with_values: bool) -> Steps[list[bytes]]:
    """Read the records of the writes that were found, the newest first, until the page is full."""
    machine = search.machine
    rows: list[bytes] = []
    size_bytes = 0
    for revision, write in sorted(search.writes.items(), reverse=True):
        if size_bytes >= PAST_PAGE_BYTES:
            search.older = revision
            break
        has_value = with_values and write.puts + write.deletes == 1
        pairs: list[bytes] = []
        for key, position in sorted(write.keys):
            if pairs and size_bytes >= 2 * PAST_PAGE_BYTES:
                break
            # S7: a compaction between two slices may have removed the record.
            if was_written_at(machine, key, revision):
                previous = machine.index.position_at(key, revision - 1) if revision > machine.compact_revision else None
                before = NULL if previous is None else _read(search, previous, has_value=False)
                pairs.append(b"\x82" + _read(search, position, has_value=has_value) + before)
                size_bytes += len(pairs[-1])
            if search.budget.should_yield(2):
                yield
        if pairs:
            numbers = revision, machine.times.time_ms(revision), write.puts, write.deletes
            rows.append(b"".join((b"\x85", *map(uint, numbers), array_head(len(pairs)), *pairs)))
    return rows


def _read(search: _Search, position: Position, *, has_value: bool) -> bytes:
    record = search.machine.backend.read(*position)
    search.budget.work += len(record) >> 10
    return record if has_value else encode_record(*decode_record(record)[:5], b"")
