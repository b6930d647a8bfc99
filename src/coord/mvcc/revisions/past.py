"""Reads of the past: the versions of one key, and what differs between two revisions. Each returns one page."""

from __future__ import annotations

from collections.abc import Iterator

from coord import errors
from coord.codec import NULL, array_head, encode, uint
from coord.limits import DIFF_PAGE_SLICES, PAST_PAGE_BYTES, PAST_PAGE_ITEMS
from coord.mvcc.backend import Position
from coord.mvcc.machine import StateMachine
from coord.mvcc.records import decode_record
from coord.mvcc.revisions.history import written_after
from coord.mvcc.slicing import SliceBudget, Steps, slice_keys
from coord.protocol.intervals import interval


def key_history(machine: StateMachine, key: bytes, revision: int = 0, limit: int = 0) -> Steps[bytes]:
    """Return one page of a key's versions, newest first, as coord.cddl's `history-result`. Raises `ApiError`."""
    if not key:
        raise errors.empty_key()
    if revision > machine.revision:
        raise errors.future_revision()
    versions: list[bytes] = []
    size_bytes = older = 0
    for position in _positions(machine, key, revision or machine.revision):
        if len(versions) == min(limit or PAST_PAGE_ITEMS, PAST_PAGE_ITEMS) or size_bytes >= PAST_PAGE_BYTES:
            older = position[0]
            break
        versions.append(b"\x82" + machine.backend.read(*position) + uint(machine.times.time_ms(position[0])))
        size_bytes += len(versions[-1])
    result = b"".join((b"\x83", array_head(len(versions)), *versions, uint(older), _compacted(machine)))
    # The `yield` makes this function a generator, which the node runs like other long reads. It is thus postponed while
    # the client has not consumed its earlier replies.
    yield
    return result


def _positions(machine: StateMachine, key: bytes, revision: int) -> Iterator[Position]:
    """Yield the positions of a key's records, from `revision` backwards.

    The index may still hold versions that are compacted but not yet physically removed. They are skipped, so that all
    members give the same answer.
    """
    compacted = machine.compact_revision
    while (position := machine.index.newest_at(key, revision)[0]) is not None:
        if position[0] < compacted and position != machine.index.position_at(key, compacted):
            return
        yield position
        revision = position[0] - 1


def was_written_at(machine: StateMachine, key: bytes, revision: int) -> bool:
    """Return whether the key's history has a put or a delete with this revision."""
    position = next(_positions(machine, key, revision), None)
    return position is not None and position[0] == revision


def revisions_at(machine: StateMachine, time_ms: int) -> bytes:
    """Return the range of revisions that were current at `time_ms`, as coord.cddl's `revision-at-result`."""
    low, high = machine.times.revisions_at(time_ms, machine.revision)
    return b"\x83" + uint(low) + uint(high) + _compacted(machine)


def _compacted(machine: StateMachine) -> bytes:
    return uint(max(machine.compact_revision, 0))


def diff(machine: StateMachine, key: bytes, range_end: bytes, before: int, after: int = 0) -> Steps[bytes]:
    """Return one page of the keys that differ between two revisions, as coord.cddl's `diff-result`.

    Raises `ApiError`, which can also happen in a later step if a compaction intervenes.
    """
    if not key:
        raise errors.empty_key()
    if not before:
        raise errors.InvalidArgument("coord: the start revision of a diff must be at least 1")
    after = after or machine.revision
    if max(before, after) > machine.revision:
        raise errors.future_revision()
    changes: list[bytes] = []
    budget = SliceBudget()
    oldest = min(before, after)
    size_bytes = slices = 0
    rest = b""
    _check_compacted(machine, oldest)
    for one, work in _changed_keys(machine, key, range_end, oldest):
        if len(changes) == PAST_PAGE_ITEMS or size_bytes >= PAST_PAGE_BYTES or slices == DIFF_PAGE_SLICES:
            rest = one
            break
        old = machine.index.position_at(one, before)
        new = machine.index.position_at(one, after)
        if old != new:
            records = [NULL if position is None else machine.backend.read(*position) for position in (old, new)]
            budget.work += 2 + (sum(map(len, records)) >> 10)
            if NULL in records or decode_record(records[0])[4:] != decode_record(records[1])[4:]:
                changes.append(b"".join((b"\x82", *records)))
                size_bytes += len(changes[-1])
        if budget.should_yield(work):
            slices += 1
            yield
            _check_compacted(machine, oldest)
    return b"".join((b"\x83", array_head(len(changes)), *changes, uint(after), encode(rest)))


def _changed_keys(machine: StateMachine, key: bytes, range_end: bytes, revision: int) -> Iterator[tuple[bytes, int]]:
    """Yield the keys that were written after `revision`, each with the work units that finding it cost.

    The last key of each batch is always yielded, even if unchanged, so that the caller can pause or end its page within
    a long stretch of unchanged keys.
    """
    start, end = interval(key, range_end)
    while keys := machine.index.slice(start, end, slice_keys(), revision):
        for one in written_after(machine.index, keys[:-1], revision):
            yield one, 1
        yield keys[-1], 1 + (len(keys) >> 2)
        start = keys[-1] + b"\0"


def _check_compacted(machine: StateMachine, revision: int) -> None:
    if revision < machine.compact_revision:
        raise errors.compacted(machine.compact_revision)  # S7: fail the whole read, and never return a partial result.
