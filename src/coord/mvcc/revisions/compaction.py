"""Physical compaction, and a hash of the records that does not depend on its progress."""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator, Sequence
from functools import partial
from typing import Final

from crc32c import crc32c

from coord import errors
from coord.limits import COMPACTION_SLICE_KEYS
from coord.mvcc.backend import Backend, Position
from coord.mvcc.index.key_index import DELETED, POSITION, KeyIndex
from coord.mvcc.records import KEY, decode_record
from coord.mvcc.revisions.history import slices
from coord.mvcc.slicing import Steps

HASH_SLICE_RECORDS = 2_000
_GROUP_BITS: Final = 12
_GROUP_MAX: Final = 1 << _GROUP_BITS
"""The most positions that are sorted in one step, so that sorting does not block the event loop."""
_SUB_BITS: Final = 32


def dead_positions(index: KeyIndex, revision: int) -> Generator[Sequence[Position]]:
    """Prune the index up to a compacted revision, and yield the positions of the obsolete records in batches.

    Reads at or above `revision` see no difference, so entries can be applied between batches. The caller passes each
    batch to `Backend.remove`. If a node stops halfway, it runs this again at its next start.

    The positions come in the order in which they were written, because a crash or a snapshot can happen between any two
    flushes. If a tombstone were removed before the put that it deleted, the key would come back permanently.
    """
    found: dict[int, array[int]] = defaultdict(partial(array, "Q"))
    for keys in index.keys_with_history():
        for begin in range(0, len(keys), COMPACTION_SLICE_KEYS):
            dead, removed_keys = index.prune(keys[begin : begin + COMPACTION_SLICE_KEYS], revision)
            for mod, sub in POSITION.iter_unpack(dead):
                found[mod >> _GROUP_BITS].append((mod & _GROUP_MAX - 1) << _SUB_BITS | sub & ~DELETED)
            if removed_keys:
                index.forget(removed_keys)
            yield []
    for group in sorted(found):
        base = group << _GROUP_BITS
        for packed in _in_order(found.pop(group)):
            yield [(base + (one >> _SUB_BITS), one & (1 << _SUB_BITS) - 1) for one in packed]


def _in_order(numbers: array[int]) -> Iterator[Sequence[int]]:
    """Yield `numbers` in ascending order, in batches. Empty batches only give the caller a chance to pause."""
    parts = {0: numbers}
    if len(numbers) > _GROUP_MAX:
        # A large transaction can change many keys in one revision, and sorting them all at once would block the event
        # loop. So split them into buckets first.
        parts = defaultdict(partial(array, "Q"))
        for begin in range(0, len(numbers), _GROUP_MAX):
            for number in numbers[begin : begin + _GROUP_MAX]:
                parts[number >> _GROUP_BITS].append(number)
            yield []
    for part in sorted(parts):
        ordered = sorted(parts.pop(part))
        for begin in range(0, len(ordered), COMPACTION_SLICE_KEYS):
            yield ordered[begin : begin + COMPACTION_SLICE_KEYS]


def hash_steps(
    index: KeyIndex, backend: Backend, revision: int, compacted: Callable[[], int], count: int = HASH_SLICE_RECORDS
) -> Steps[tuple[int, int]]:
    """Return `(hash, compact_revision)`, with a CRC32C over the records up to `revision` that survive compaction.

    All members get the same hash for the same revision and compacted revision, however far their physical compaction
    has progressed. It yields after every `count` records. If a compaction happens in between, it starts again, or
    raises `compacted` if the compaction went beyond `revision`.
    """
    while True:
        compact_revision = compacted()
        if revision < compact_revision:
            raise errors.compacted(compact_revision)
        value = 0
        for found in slices(backend, 0, revision, count):
            for mod, sub, record in found:
                if mod > compact_revision or _survives(index, record, (mod, sub), compact_revision):
                    value = crc32c(b"%d/%d/" % (mod, sub) + record, value)
            yield
            if compacted() != compact_revision:
                break
        else:
            return value, compact_revision


def _survives(index: KeyIndex, record: bytes, position: Position, compact_revision: int) -> bool:
    newest, deleted = index.newest_at(decode_record(record)[KEY], compact_revision)
    return newest == position and (not deleted or position[0] == compact_revision)
