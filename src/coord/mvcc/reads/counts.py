"""Counts the keys that an interval had at a revision.

As in etcd, each page of a list counts all keys behind it. To walk them would make a list quadratic. So a first count
looks only at what has changed since, and the count of the next page follows from it.
"""

from __future__ import annotations

from coord.limits import PAST_COUNT_KEY_BYTES_MAX, PAST_COUNTS_KEPT
from coord.mvcc.index.key_index import KeyIndex
from coord.mvcc.slicing import Steps, slice_keys


def count_keys(index: KeyIndex, start: bytes, end: bytes | None, revision: int) -> Steps[int]:
    """Return how many keys of `[start, end)` lived at `revision`. No step may run once that revision is pruned."""
    # This includes the revision of a transaction under way. Its count must not be kept, since it may be rolled back.
    if index.has_same_keys(revision) or (end is not None and end <= start):
        return index.keys.count(start, end)
    known = index.past_counts
    known_start, count = known.pop((revision, end), (end, 0))
    if known_start is None or start < known_start:
        count += yield from _count_by_changes(index, start, known_start, revision)
    else:
        count -= yield from _count_by_changes(index, known_start, start, revision)
    if len(start) + len(end or b"") <= PAST_COUNT_KEY_BYTES_MAX:
        known[revision, end] = start, count
        if len(known) > PAST_COUNTS_KEPT:
            del known[next(iter(known))]
    return count


def _count_by_changes(index: KeyIndex, start: bytes, end: bytes | None, revision: int) -> Steps[int]:
    total = 0
    while True:
        count, stop = index.count_part(start, end, revision, slice_keys())
        total += count
        if stop is None or stop == end:
            return total
        start = stop
        yield
