"""The `revert` write: it applies puts and deletes atomically, if a key range is unchanged since a revision.

A transaction cannot do this. Its compares see only keys that exist, so they miss a delete.
"""

from __future__ import annotations

from typing import Any

from coord import errors
from coord.codec import NULL
from coord.mvcc.backend import Backend
from coord.mvcc.cluster import ClusterState
from coord.mvcc.records import KEY, decode_record
from coord.mvcc.revisions.history import slices, written_after
from coord.mvcc.slicing import Steps, slice_keys
from coord.mvcc.writes.writer import Writer
from coord.protocol.intervals import interval


def revert(writer: Writer, backend: Backend, cluster: ClusterState, arguments: list[Any]) -> Steps[bytes]:
    """Add a revert's puts and deletes to the writer's uncommitted changes.

    Raises `ApiError` if the key range was written after the given revision, or if that revision is compacted or in the
    future.
    """
    key, range_end, seen, changes = arguments
    if seen > writer.revision:
        raise errors.future_revision()
    if seen < cluster.compact_revision:
        # A revert requires that its keys are unchanged since the revision `seen`. That cannot be checked any more,
        # because compaction may have removed the tombstones of later deletes.
        raise errors.compacted(cluster.compact_revision)
    if (yield from _was_written(writer, backend, *interval(key, range_end), seen)):
        raise errors.written_meanwhile(seen)
    for change in changes:
        if len(change) > 1:
            writer.put(*change)
        else:
            writer.delete(*change)
        if writer.budget.should_yield():
            yield
    return NULL


def _was_written(writer: Writer, backend: Backend, start: bytes, end: bytes | None, seen: int) -> Steps[bool]:
    """Return True if a key in `[start, end)` was put or deleted after `seen`, which must not be compacted.

    Other writes are blocked meanwhile. So this scans either the keys in the range or the records after `seen`,
    whichever are fewer.
    """
    if writer.revision - seen < writer.index.keys.count(start, end):
        for found in slices(backend, seen + 1, writer.revision, slice_keys()):
            keys = [decode_record(record)[KEY] for _, _, record in found]
            if any(start <= key and (end is None or key < end) for key in keys):
                return True
            yield
        return False
    while keys := writer.index.slice(start, end, slice_keys(), seen):
        if written_after(writer.index, keys, seen):
            return True
        start = keys[-1] + b"\0"
        yield
    return False
