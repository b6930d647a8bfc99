"""Counts the keys that an interval had at a revision.

As in etcd, each page of a paginated range reports the count of all remaining keys. Walking them for every page would
take quadratic time. So the first count takes the current count and examines only what has changed since the revision,
and the counts of later pages are derived from it.
"""

from __future__ import annotations

from coord.limits import PAST_COUNT_KEY_BYTES_MAX, PAST_COUNTS_KEPT
from coord.mvcc.index.key_index import KeyIndex
from coord.mvcc.slicing import Steps, slice_keys


def count_keys(index: KeyIndex, start: bytes, end: bytes | None, revision: int) -> Steps[int]:
    """Return how many keys `[start, end)` had at `revision`. The caller must stop if that gets compacted."""
    # If no key was created or deleted since `revision`, the current count is right. This also covers the revision of a
    # running transaction, whose count must not be cached because it may be rolled back.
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
