"""Finds the most recent writes to a range of keys, including keys that no longer exist.

The index is ordered by key and not by revision. So the search scans all keys of the range in slices, and keeps the
newest revisions seen so far. One response (a page) covers a limited number of slices, and the client merges the pages.
"""

from __future__ import annotations

from heapq import heappop, heappush

from attrs import define, field

from coord import errors
from coord.codec import NULL, array_head, encode, uint
from coord.limits import PAST_PAGE_BYTES, PAST_PAGE_ITEMS, WRITES_PAGE_SLICES
from coord.mvcc.backend import Position
from coord.mvcc.index.key_index import DELETED, MOD, POSITION
from coord.mvcc.machine import StateMachine
from coord.mvcc.records import decode_record, encode_record
from coord.mvcc.revisions.past import was_written_at
from coord.mvcc.slicing import SliceBudget, Steps, slice_keys
from coord.protocol.intervals import interval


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
    older: int = 0
    """The newest revision that did not fit into the results, or 0 if all did."""
    _revisions: list[int] = field(factory=list)
    """The keys of `writes` as a min-heap, so that the oldest revision can be evicted quickly."""

    def add_keys(self, keys: list[bytes]) -> Steps[None]:
        latest = self.machine.index.latest
        # Handle the most recently modified keys first. That quickly raises `after`, the revision up to which writes are
        # too old for the results, so that the rest of `keys` can be skipped.
        changed = [(-state[MOD], key) for key in keys if (state := latest(key)) and state[MOD] > self.after]
        self.budget.work += 1 + (len(keys) >> 2)
        for negated, key in sorted(changed):
            if -negated <= self.after:
                break
            self._add_key(key)
            if self.budget.should_yield(3):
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
    slices = 0
    rest = b""
    while keys := machine.index.stored_keys(start, end, slice_keys()):
        if slices >= WRITES_PAGE_SLICES:
            rest = start
            break
        for _ in search.add_keys(keys):
            slices += 1
            yield
        if search.budget.should_yield():
            slices += 1
            yield
        start = keys[-1] + b"\0"
    rows = yield from _rows(search, with_values=with_values)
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
