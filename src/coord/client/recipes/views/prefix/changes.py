"""Buffers the changes of a view that one `changes()` iterator has not yielded yet. This module does no I/O."""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import Final, NamedTuple

from coord.limits import MIB

_QUEUED_MAX: Final = 10_000
_QUEUED_BYTES_MAX: Final = 16 * MIB


class ViewChange(NamedTuple):
    """A key with its old and its new value. `old` is None for a key that was created, and `new` for a deleted one."""

    key: bytes
    old: bytes | None
    new: bytes | None


class Unread:
    """The changes of a view that one reader has not consumed yet.

    Every change is queued, up to a limit on count and size. Beyond that, changes are merged into one per key, until the
    reader has caught up.
    """

    def __init__(self, existing: dict[bytes, bytes]) -> None:
        self._existing = deque(sorted(existing.items()))
        self._queue: deque[ViewChange] = deque()
        self._queued_bytes = 0
        self._merged: OrderedDict[bytes, ViewChange] = OrderedDict()
        """The changes that overflowed the queue, merged into one per key. All are newer than those in `_queue`."""

    def __bool__(self) -> bool:
        return bool(self._existing or self._queue or self._merged)

    def add(self, change: ViewChange) -> None:
        """Append the newest change, or merge it by key if the queue has overflowed."""
        if not self._merged and len(self._queue) < _QUEUED_MAX and self._queued_bytes < _QUEUED_BYTES_MAX:
            self._queue.append(change)
            self._queued_bytes += _size_of(change)
            return
        old = self._merged.get(change.key, change).old
        if old == change.new:
            del self._merged[change.key]
        else:
            self._merged[change.key] = change._replace(old=old)

    def take(self) -> ViewChange | None:
        """Remove and return the oldest change, if there is one."""
        if self._existing:
            key, value = self._existing.popleft()
            return ViewChange(key, None, value)
        if self._queue:
            self._queued_bytes -= _size_of(self._queue[0])
            return self._queue.popleft()
        return self._merged.popitem(last=False)[1] if self._merged else None


def _size_of(change: ViewChange) -> int:
    return len(change.key) + len(change.old or b"") + len(change.new or b"")
