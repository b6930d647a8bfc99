"""The overlay: changes that are applied but not yet on disk, kept in memory in the order of their writes.

The overlay is a queue of segments. Writes go into the open segment. A *cut* closes it, and a closed segment never
changes, so the store's thread can read it while the event loop goes on. A *seal* marks the changes so far as the result
of the log up to some index. A segment is written in one transaction, together with the index at which it was sealed
(S6). It leaves the queue when that transaction has returned (S7).

The key of a record is the integer `revision << 32 | sub`, because the garbage collector would have to track a tuple.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final

from attrs import define, field

from coord.limits import ENTRY_COPIED_BYTES_MAX, FLUSH_BYTES, MIB, OVERLAY_BYTES_MAX
from coord.mvcc.backend import Position, Table

RECORD_OVERHEAD_BYTES: Final = 120
"""The memory of a record besides its data: the bytes object, the key, and the slot in the dict."""
REMOVAL_BYTES: Final = 48
SPILL_BYTES: Final = OVERLAY_BYTES_MAX + ENTRY_COPIED_BYTES_MAX + 16 * MIB
"""When the newest batch of unflushed key versions (records) reaches this size, it is written to disk ("spilled") even
if its log entry is only half applied. No entry of puts that this release proposes is large enough for that."""
ROW_KEY_BYTES_MAX: Final = 511
"""The longest key of a row, which is LMDB's limit for keys."""


@define
class Segment:
    """A batch of applied changes that is flushed as a unit. It brings the store up to the log entry `index`."""

    records: dict[int, bytes] = field(factory=dict)
    rows: dict[Table, dict[bytes, bytes | None]] = field(factory=dict)
    removals: list[int] = field(factory=list)
    """The keys of the records to remove. These records may have been added by this segment or by an earlier one."""
    size_bytes: int = 0
    index: int = 0
    term: int = 0
    is_spill: bool = False
    """True if the segment was flushed early to free memory, and holds only records of entries after `index`. These do
    not count as part of the stored state until an ordinary segment is committed after them."""

    @property
    def items(self) -> int:
        """The number of records, rows and removals."""
        return len(self.records) + len(self.removals) + sum(map(len, self.rows.values()))

    def parts(self) -> Iterator[Segment]:
        """Yield this batch of changes in pieces that may be committed separately.

        Only a spill, which is the early flush of a half-applied large log entry, is split into several pieces. It can
        be huge, and LMDB keeps all pages of a transaction in memory.
        """
        if not self.is_spill:
            yield self
            return
        part = Segment(index=self.index, term=self.term, is_spill=True)
        for key, record in self.records.items():
            if part.size_bytes >= FLUSH_BYTES:
                yield part
                part = Segment(index=self.index, term=self.term, is_spill=True)
            part.records[key] = record
            part.size_bytes += len(record) + RECORD_OVERHEAD_BYTES
        yield part


@define
class Overlay:
    """The changes that are applied but not yet on disk, as a queue of batches (segments).

    `index` and `term` are those of the last log entry that was marked as completely applied, by `seal`.
    """

    index: int
    term: int
    open: Segment = field(factory=Segment)
    closed: list[Segment] = field(factory=list)
    _closed_bytes: int = 0
    _row_bytes: int = 0
    """The size of everything except new key versions in the batch that is still being filled (`open`): changes to table
    rows, such as leases, and removals of old key versions."""
    _last_key: int = 0
    _sealed_key: int = 0

    @property
    def size_bytes(self) -> int:
        """The approximate memory of all segments."""
        return self._closed_bytes + self.open.size_bytes

    @property
    def must_spill(self) -> bool:
        """True if the open segment's records take too much memory, and must be flushed in mid-entry.

        It stays True until that early flush, called a spill, has been committed.
        """
        return self.open.size_bytes - self._row_bytes >= SPILL_BYTES or bool(self.closed and self.closed[-1].is_spill)

    def append(self, revision: int, sub: int, record: bytes) -> None:
        """Add a new version of a key.

        Raises `ValueError` unless `(revision, sub)` is above that of all earlier ones.
        """
        key = revision << 32 | sub
        if key <= self._last_key:
            raise ValueError(
                f"record {revision}.{sub} is out of order: it must come after the last record in the store"
            )
        self._last_key = key
        segment = self.open
        segment.records[key] = record
        segment.size_bytes += len(record) + RECORD_OVERHEAD_BYTES

    def extend(self, revision: int, records: Sequence[bytes]) -> None:
        """Add records at consecutive revisions, one record per revision, starting at `revision`."""
        if not records:
            return
        first = revision << 32
        end = revision + len(records) << 32
        if first <= self._last_key:
            raise ValueError(f"record {revision}.0 is out of order: it must come after the last record in the store")
        self._last_key = end - (1 << 32)
        segment = self.open
        segment.records.update(zip(range(first, end, 1 << 32), records, strict=True))
        segment.size_bytes += sum(map(len, records)) + RECORD_OVERHEAD_BYTES * len(records)

    def put_row(self, table: Table, key: bytes, value: bytes | None) -> None:
        """Set a row, or delete it with None."""
        if not 0 < len(key) <= ROW_KEY_BYTES_MAX:
            raise ValueError(f"the key of a store row must be 1 to {ROW_KEY_BYTES_MAX} bytes long, but is {len(key)}")
        segment = self.open
        segment.rows.setdefault(table, {})[key] = value
        size_bytes = len(key) + len(value or b"") + RECORD_OVERHEAD_BYTES
        segment.size_bytes += size_bytes
        self._row_bytes += size_bytes

    def remove(self, positions: Sequence[Position]) -> None:
        """Remove records, in the overlay or on disk."""
        segment = self.open
        segment.removals.extend([revision << 32 | sub for revision, sub in positions])
        segment.size_bytes += REMOVAL_BYTES * len(positions)
        self._row_bytes += REMOVAL_BYTES * len(positions)

    def seal(self, index: int, term: int) -> None:
        """Record that the changes made so far are the complete result of applying the log up to the entry `index`."""
        if index < self.index:
            raise ValueError(
                f"cannot mark the store as applied up to log index {index}, because it is already at index {self.index}"
            )
        self.index = index
        self.term = term
        segment = self.open
        segment.index = index
        segment.term = term
        self._sealed_key = self._last_key

    def cut(self) -> bool:
        """Close the current batch of changes (the open segment) so that it can be flushed, and start a new one.

        Do nothing and return False if the batch is empty, or if it has records of a log entry that `seal` has not yet
        marked as completely applied.
        """
        segment = self.open
        has_changes = segment.index > 0 or segment.size_bytes > 0
        if not has_changes or self._last_key > self._sealed_key:
            return False
        segment.index = self.index
        segment.term = self.term
        self.closed.append(segment)
        self._closed_bytes += segment.size_bytes
        self.open = Segment()
        self._row_bytes = 0
        return True

    def spill(self, stored: tuple[int, int]) -> None:
        """Queue the key versions (records) in the current batch for flushing, although their entry is half applied.

        This frees memory during a very large log entry. Changes to table rows and removals stay in the current batch.
        `stored` is the applied index and term on disk.
        """
        segment = self.open
        index, term = (self.closed[-1].index, self.closed[-1].term) if self.closed else stored
        size_bytes = segment.size_bytes - self._row_bytes
        self.closed.append(Segment(segment.records, size_bytes=size_bytes, index=index, term=term, is_spill=True))
        self._closed_bytes += size_bytes
        segment.records = {}
        segment.size_bytes = self._row_bytes

    def take(self, durable_index: int) -> tuple[Segment, ...]:
        """Return the closed batches of changes up to the log index `durable_index`, for flushing. They stay queued.

        S3: the member's own log must have made their entries durable. Otherwise, after a power loss, the store could
        hold entries that are not in its log.
        """
        count = 0
        for segment in self.closed:
            if segment.index > durable_index:
                break
            count += 1
        return tuple(self.closed[:count])

    def trim(self, segments: Sequence[Segment]) -> None:
        """Drop `segments`, which must be the oldest in the queue, after they have been committed to disk."""
        count = len(segments)
        if any(ours is not theirs for ours, theirs in zip(self.closed, segments, strict=False)):
            raise ValueError("internal error: the store's changes were flushed out of order; please report this bug")
        del self.closed[:count]
        self._closed_bytes = sum(segment.size_bytes for segment in self.closed)

    def first_key(self) -> int | None:
        """Return the lowest key of a record in the overlay. All records below it are on disk."""
        for segment in (*self.closed, self.open):
            if segment.records:
                return next(iter(segment.records))
        return None

    def removed(self) -> frozenset[int]:
        """Return the keys of removed records that may still be on disk or in the overlay."""
        return frozenset(chain.from_iterable(segment.removals for segment in (*self.closed, self.open)))

    def records(self, low: int, high: int) -> Iterator[tuple[int, bytes]]:
        """Yield the unflushed key versions whose `revision << 32 | sub` is from `low` to `high` inclusive, in order.

        This includes versions that have been removed since.
        """
        for segment in (*self.closed, self.open):
            records = segment.records
            if not records:
                continue
            # S39: a batch can have millions of records, so do not build a list of the dict's keys. Step through them
            # instead. A key is `revision << 32 | sub`, so the next one is nearly always one higher, or the first of the
            # next revision.
            key = max(low, next(iter(records)))
            last = min(high, next(reversed(records)))
            while key <= last:
                if key not in records:
                    key = _key_after(records, key)
                    continue
                yield key, records[key]
                key += 1

    def merge_rows(self, table: Table, rows: dict[bytes, bytes]) -> None:
        """Update rows read from disk with the changes in the overlay."""
        for segment in (*self.closed, self.open):
            for key, value in segment.rows.get(table, {}).items():
                if value is None:
                    rows.pop(key, None)
                else:
                    rows[key] = value


def _key_after(records: dict[int, bytes], missing: int) -> int:
    """Return the first key in `records` above the absent key `missing`. Such a key must exist."""
    key = (missing >> 32) + 1 << 32
    if key in records:
        return key
    return next(key for key in records if key > missing)


@define
class ValueCache:
    """A cache of the records that were flushed or read recently, within a memory limit.

    There are two generations. When the young generation reaches half of the limit, it replaces the old generation,
    which is dropped. A true LRU cache, which tracks each use, would cost every read more than this cache saves.
    """

    capacity_bytes: int
    young: dict[int, bytes] = field(factory=dict)
    old: dict[int, bytes] = field(factory=dict)
    _young_bytes: int = 0
    _is_read: bool = False

    def keep(self, key: int, record: bytes) -> bool:
        """Cache a record that was read from disk.

        Return True if the cache's `young` dict became full and replaced its `old` dict. The caller must then refresh
        its references to both.
        """
        self._is_read = True
        self.young[key] = record
        return self._grow(len(record) + RECORD_OVERHEAD_BYTES)

    def keep_flushed(self, records: dict[int, bytes], size_bytes: int) -> None:
        """Cache records that were just flushed, but only if some read has missed the cache before.

        Many followers never serve reads, and would fill the cache for nothing.
        """
        if self._is_read:
            self.keep_all(records, size_bytes)

    def keep_all(self, records: dict[int, bytes], size_bytes: int) -> bool:
        """Cache many records, unless they would evict all others.

        Return True if the cache's `young` dict became full and replaced its `old` dict, as `keep` does.
        """
        self._is_read = True
        if size_bytes * 2 >= self.capacity_bytes:
            return False
        self.young.update(records)
        return self._grow(size_bytes)

    def _grow(self, size_bytes: int) -> bool:
        self._young_bytes += size_bytes
        if self._young_bytes * 2 < self.capacity_bytes:
            return False
        self.old, self.young, self._young_bytes = self.young, {}, 0
        return True
