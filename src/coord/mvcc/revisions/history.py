"""Reads records in the order of their writes, to rebuild the index and to find past events."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from coord.codec import decode_trusted, head_at, uint
from coord.mvcc.apply_result import RawEvent
from coord.mvcc.backend import Backend, Position
from coord.mvcc.index.key_index import MOD, KeyIndex, State
from coord.mvcc.leases.table import LeaseTable
from coord.mvcc.slicing import Steps
from coord.types import EventType

Stored = tuple[int, int, bytes]
"""`(revision, sub, record)`."""

LOAD_SLICE_RECORDS: Final = 2_500
ANY_COUNT: Final = 1 << 63
_PUT: Final = int(EventType.PUT)
_DELETE: Final = int(EventType.DELETE)


def scan_unbroken(backend: Backend, start: Position, last: int, compact_revision: int) -> Iterator[Stored]:
    """Yield the records from `start` to the end of revision `last`. Raises `DamageError` at a gap.

    A damaged page can lose records without failing a checksum. But above the compacted revision, each revision has
    records that are numbered from 0, because every jump of the revision compacts. Only the loss of the last few records
    of a revision cannot be seen, since their number is not stored.
    """
    # The first write has revision 2.
    first, sub = max(start, (compact_revision + 1, 0), (2, 0))
    current = first if sub else first - 1
    for item in backend.scan(start[0], last, start[1]):
        if (revision := item[0]) >= first:
            if revision != current:
                current += 1
                sub = 0
            if revision != current or item[1] != sub:
                raise backend.missing(current, sub)
            sub += 1
        yield item
    if current < last:
        raise backend.missing(current + 1, 0)


def read_slice(records: Iterable[Stored], count: int) -> tuple[list[Stored], Position | None]:
    """Return about the first `count` records of a scan, and the position of the next if any.

    A large record counts once for each KiB. S39: a revision can have any size, so a slice may end within one.
    """
    found: list[Stored] = []
    weight = 0
    for item in records:
        if weight >= count:
            return found, item[:2]
        found.append(item)
        weight += 1 + (len(item[2]) >> 10)
    return found, None


def slices(backend: Backend, first: int, last: int, count: int) -> Iterator[list[Stored]]:
    """Yield the records of the revisions `first … last` in slices. The store may change between two of them."""
    start: Position | None = (first, 0)
    while start is not None:
        found, start = read_slice(backend.scan(start[0], last, start[1]), count)
        yield found


def load_records(backend: Backend, index: KeyIndex, leases: LeaseTable, revision: int) -> Steps[None]:
    """Rebuild the key index and each lease's set of keys from all records. Yields every few thousand records."""
    attached: dict[bytes, int] = {}
    count = 0
    for found in slices(backend, 0, revision, LOAD_SLICE_RECORDS):
        states: list[tuple[bytes, State, int]] = []
        for mod, sub, record in found:
            key, create, _, version, lease, value = decode_trusted(record)
            states.append((key, (mod, sub, create, version, lease), len(key) + len(value)))
            if lease:
                attached[key] = lease
            elif attached:
                attached.pop(key, None)
        index.load(states)
        count += len(found)
        yield
    backend.check_record_count(count)
    index.finish_load(revision)
    for key, lease in attached.items():
        leases.move(key, 0, lease)


def events_of(
    records: Iterable[Stored], index: KeyIndex, *, with_previous: bool = True, count: int = ANY_COUNT
) -> Iterator[tuple[int, list[RawEvent]]]:
    """Yield `(revision, events)` for each revision of these records.

    With `with_previous=False`, the events do not say where the previous record of their key is, which saves a search.
    S39: a revision can have any size. One with more than about `count` records, counted as in `read_slice`, is yielded
    without events, and is the last.
    """
    current = weight = 0
    created_now = b""
    events: list[RawEvent] = []
    for mod, _, record in records:
        if mod != current:
            if events:
                yield current, events
            current = mod
            created_now = uint(mod)
            events = []
            weight = 0
        elif weight >= count:
            yield current, []
            return
        weight += 1 + (len(record) >> 10)
        # Decoding the record would copy its value. The key comes first, and then the create revision, 0 for a delete.
        length, start = head_at(record, 1)
        end = start + length
        key = record[start:end]
        has_previous = with_previous and not record.startswith(created_now, end)
        previous = index.position_at(key, mod - 1) if has_previous else None
        events.append((key, _PUT if record[end] else _DELETE, record, previous))
    if events:
        yield current, events


def written_after(index: KeyIndex, keys: Iterable[bytes], revision: int) -> list[bytes]:
    """Return those of these keys that were put or deleted after a revision."""
    return [key for key in keys if (state := index.latest(key)) is not None and state[MOD] > revision]
