"""Reads a large revision once, to learn which watches it concerns and where their events are."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from coord.codec import head_at
from coord.limits import WATCH_SLICE_RECORDS
from coord.mvcc.backend import Position
from coord.mvcc.index.watch_index import WatchIndex
from coord.mvcc.machine import StateMachine
from coord.mvcc.revisions.history import read_slice
from coord.mvcc.slicing import Steps
from coord.node.watches.watcher import Watch

Keys = tuple[bytes, bytes]
"""The key and the `range_end` of a watch."""
Span = tuple[int, int]
"""The first and the last position (`sub`) within a revision at which a watch may have events."""

WHOLE: Final[Span] = (0, 2**32 - 1)
_HITS_MAX: Final = 64
"""Once a watched key range has matched this many events, the scan assumes that it matches up to the revision's end.

This keeps the cost from growing with events times ranges, and lets the scan stop early if all watches match."""
_STEP: Final = 4 * WATCH_SLICE_RECORDS


def find_spans(machine: StateMachine, revision: int, watches: Sequence[Watch]) -> Steps[dict[Keys, Span]]:
    """Find where in a large revision each watched key range has events. Yields every few milliseconds."""
    index: WatchIndex[Keys] = WatchIndex()
    hits: dict[Keys, int] = {}
    for number, watch in enumerate(watches, 1):
        if (keys := (watch.key, watch.range_end)) not in hits:
            hits[keys] = 0
            index.add(*keys, keys)
        if not number % WATCH_SLICE_RECORDS:
            yield
    spans: dict[Keys, Span] = {}
    start: Position | None = (revision, 0)
    matches = 0
    while start is not None and hits:
        records, start = read_slice(machine.past_records(start, revision), _STEP)
        for _, sub, record in records:
            for keys in index.match(key_of(record)):
                hits[keys] += 1
                spans[keys] = spans.get(keys, (sub,))[0], sub
                if hits[keys] == _HITS_MAX:
                    spans[keys] = spans[keys][0], WHOLE[1]
                    del hits[keys]
                    index.remove(*keys, keys)
                matches += 1
                if not matches % _STEP:
                    yield
        yield
    return spans


def key_of(record: bytes) -> bytes:
    """Return the key of a record, without a copy of its value."""
    length, place = head_at(record, 1)
    return record[place : place + length]
