"""Checks watches against the model: order, no repetition, whole revisions, no gaps, progress, and resuming (P6–P8).

The model gives the expected events of a watch: those of its range from its start revision on. A resumed watch is a
separate record, which begins where the last one ended. If both records are complete, the watch has no gap and no
repetition.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from attrs import define, field

from coord.protocol.ops import Op
from coord.testing.checks.history import History, Kind, WatchEnd, WatchEvents, WatchProgress, WatchRecord
from simulators.model.store import Model

Event = list[Any]


def check_watches(history: History, model: Model) -> list[str]:
    """Return all wrong or missing events."""
    found: list[str] = []
    for record in history.watches:
        start = record.start or record.requested_start
        name = f"watch of {record.client} on {record.key!r}…{record.range_end!r} from {start}"
        found += [f"{name}: {what}" for what in _check(record, model)]
        found += [f"{name}: {what}" for what in _check_start(record, history)]
    return found


@define
class Received:
    """The events of a watch: whole revisions, and how far they are complete."""

    revisions: dict[int, list[Event]] = field(factory=dict)
    complete_through: int = 0
    """All events up to this revision must be there."""
    open_revision: int = 0
    """A revision whose last fragment has not arrived."""
    end: WatchEnd | None = None


def _check(record: WatchRecord, model: Model) -> Iterator[str]:
    received = Received()
    for item in record.received:
        yield from _receive(record, received, item)
    if not record.start:
        if record.received:
            yield "received something before it was created"
        return
    if received.complete_through > model.revision:
        yield f"received revision {received.complete_through}, which never was"
    yield from _compare(record, received, model)
    if received.end is not None and received.end.compact_revision > 0:
        yield from _check_compacted(record, received, received.end.compact_revision, model)


def _receive(record: WatchRecord, received: Received, item: WatchEvents | WatchProgress | WatchEnd) -> Iterator[str]:
    if received.end is not None:
        yield f"received {item!r:.80} after its end"
    if isinstance(item, WatchEnd):
        received.end = item
        return
    if received.open_revision and item.revision != received.open_revision:
        yield f"got a part of revision {received.open_revision} only"
    if isinstance(item, WatchProgress):
        received.open_revision = 0
        if item.revision < record.start - 1:
            yield f"received progress to {item.revision}, before its start (S40)"
        # A progress may be repeated, but must not go back.
        if item.revision < received.complete_through:
            yield f"progress went back from {received.complete_through} to {item.revision}"
        received.complete_through = max(received.complete_through, item.revision)
        return
    if item.revision <= received.complete_through and item.revision != received.open_revision:
        repeated = "again" if item.revision in received.revisions else "late"
        yield f"got revision {item.revision} {repeated}, after {received.complete_through}"
    if record.start and item.revision < record.start:
        yield f"got revision {item.revision}, below its start"
    received.revisions.setdefault(item.revision, []).extend(item.events)
    received.open_revision = item.revision if item.is_fragment else 0
    if not item.is_fragment:
        received.complete_through = max(received.complete_through, item.revision)


def _compare(record: WatchRecord, received: Received, model: Model) -> Iterator[str]:
    for revision in sorted(
        one for one in {*model.events, *received.revisions} if record.start <= one <= received.complete_through
    ):
        expected = _wanted(record, model.events.get(revision, []))
        got = received.revisions.get(revision, [])
        if not expected and not got:
            continue
        if len(expected) != len(got):
            yield f"got {len(got)} of {len(expected)} events of revision {revision}"
            continue
        for wanted, event in zip(expected, got, strict=True):
            if not _is_event(record, wanted, event, model.compact_revision):
                yield f"got {event!r:.160} at revision {revision}, not {wanted!r:.160}"


def _wanted(record: WatchRecord, events: Iterable[Event]) -> list[Event]:
    wanted = []
    for kind, pair, before in events:
        is_filtered = (record.no_put and kind == 0) or (record.no_delete and kind == 1)
        if not is_filtered and _is_in(pair[0], record.key, record.range_end):
            wanted.append([kind, pair, before])
    return wanted


def _is_event(record: WatchRecord, wanted: Event, event: Event, compact_revision: int) -> bool:
    if event[:2] != wanted[:2]:
        return False
    before = event[2] if len(event) > 2 else None
    if not record.prev_kv:
        return before is None
    if before is None and wanted[2] is not None:
        return bool(wanted[2][2] <= compact_revision)  # the old value may be compacted away
    return bool(before == wanted[2])


def _is_in(key: bytes, start: bytes, end: bytes) -> bool:
    if not end:
        return key == start
    return key >= start and (end == b"\0" or key < end)


def _check_compacted(record: WatchRecord, received: Received, compact_revision: int, model: Model) -> Iterator[str]:
    if compact_revision > model.compact_revision:
        yield f"was ended for a compaction at {compact_revision} that never was"
    if compact_revision <= received.complete_through:
        yield f"was ended for a compaction at {compact_revision}, below what it had been given"


def _check_start(record: WatchRecord, history: History) -> Iterator[str]:
    if not record.start:
        return
    if record.requested_start:
        if record.start != record.requested_start:
            yield f"starts at {record.start}, though {record.requested_start} was asked for"
        return
    for operation in history.operations:
        if operation.kind is not Kind.WRITE or not operation.is_done:
            continue
        if operation.returned_order < record.called_order and operation.revision >= record.start:
            yield f"starts at {record.start}, before what was acknowledged when it was asked for: {operation}"
        # Only a put certainly created the revision in its answer.
        is_put = operation.request[1] == Op.PUT
        if is_put and record.created_order < operation.called_order and operation.revision < record.start:
            yield f"starts at {record.start}, behind a write that came later: {operation}"
