"""The contenders below one prefix in the order of their creation, and who waits for them here. Pure."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from itertools import islice
from operator import attrgetter
from typing import Final

from attrs import define, field

from coord.errors import ApiError
from coord.mvcc.sessions.locks import Locks
from coord.mvcc.sessions.rivals import Rivals
from coord.node.core.ports import Sink
from coord.protocol.locks import LockWait

SCAN_SLICE_KEYS: Final = 256
_CREATED: Final = attrgetter("wait.create_revision")


@define(eq=False)
class LockWaiter:
    """A `lock-wait`, until its last reply."""

    sink: Sink
    request_id: int
    wait: LockWait
    rivals: tuple[Rivals, ...] | None = None
    """Those whom it may still be behind, once examined. Nobody can get ahead later, so it passes them one by one."""
    queue: Queue | None = None
    """That of the first of `rivals`."""
    is_parked: bool = False
    is_queued: bool = False
    """True once its client was told that it waits."""
    error: ApiError | None = None
    """Ends it when it is next due."""


@define(eq=False)
class Queue:
    """A copy of what the key index says of a prefix. It lives while somebody waits, so that a release needs no scan."""

    rivals: Rivals
    _unread: Iterator[bytes]
    """The keys that may have contended when it was made."""
    waiters: dict[LockWaiter, None] = field(factory=dict)
    _created: dict[bytes, int] = field(factory=dict)
    _order: list[int] = field(factory=list)
    """The values of `_created`, sorted."""
    _parked: dict[int, list[LockWaiter]] = field(factory=dict)
    """By their permits, the oldest first."""

    @property
    def key_count(self) -> int:
        """How many contenders it knows."""
        return len(self._order)

    def scan(self, locks: Locks) -> bool:
        """Read one more slice of the keys, and return whether all are known. Meanwhile, `update` each that changes."""
        keys = list(islice(self._unread, SCAN_SLICE_KEYS))
        for key in keys:
            self.update(key, locks)
        return len(keys) < SCAN_SLICE_KEYS

    def update(self, key: bytes, locks: Locks) -> None:
        """Take over the present state of a key."""
        if old := self._created.pop(key, 0):
            del self._order[bisect_left(self._order, old)]
        if created := self.rivals.create_revision(locks, key):
            self._created[key] = created
            insort(self._order, created)

    def is_behind(self, wait: LockWait) -> bool:
        """Return whether as many keys as there are permits are older than the waiting one."""
        return bisect_left(self._order, wait.create_revision) >= self.rivals.permits(wait.permits)

    def park(self, waiter: LockWaiter) -> None:
        """Keep a waiter for `ready`."""
        waiter.is_parked = True
        insort(self._parked.setdefault(self.rivals.permits(waiter.wait.permits), []), waiter, key=_CREATED)

    def unpark(self, waiter: LockWaiter) -> None:
        """Undo `park`."""
        waiter.is_parked = False
        permits = self.rivals.permits(waiter.wait.permits)
        parked = self._parked[permits]
        del parked[parked.index(waiter, bisect_left(parked, waiter.wait.create_revision, key=_CREATED))]
        if not parked:
            del self._parked[permits]

    def ready(self) -> list[LockWaiter]:
        """Return the parked waiters that are behind no more."""
        ready: list[LockWaiter] = []
        for permits, parked in self._parked.items():
            is_full = len(self._order) >= permits
            ready += parked[: bisect_right(parked, self._order[permits - 1], key=_CREATED)] if is_full else parked
        return ready
