"""The queue of one lock: its contenders' keys in creation order, and the requests that wait at this member. Pure."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from itertools import islice
from operator import attrgetter
from typing import Final

from attrs import define, field

from coord.errors import ApiError
from coord.mvcc.locks.holders import Locks
from coord.mvcc.locks.rivals import Rivals
from coord.node.core.ports import Sink
from coord.protocol.locks import LockWait

SCAN_SLICE_KEYS: Final = 256
_CREATED: Final = attrgetter("wait.create_revision")


@define(eq=False)
class LockWaiter:
    """A pending `lock-wait` request, which is kept until its final reply is sent."""

    sink: Sink
    request_id: int
    wait: LockWait
    rivals: tuple[Rivals, ...] | None = None
    """The groups of competing keys that may still be ahead of this waiter. None until it is first examined.

    No key can get ahead of it later, so each group is dropped for good once the waiter has passed it."""
    queue: Queue | None = None
    """The queue in which this waiter currently waits, or None. A waiter may have to get past several groups of
    competing keys (`rivals`), and this is the queue of the first remaining group."""
    is_parked: bool = False
    is_queued: bool = False
    """True once the client has been sent the interim reply that it is queued."""
    error: ApiError | None = None
    """If set, the waiter fails with this error the next time that a turn examines it."""


@define(eq=False)
class Queue:
    """An in-memory copy of the contenders under one lock's prefix, ordered by create revision.

    It exists while any request waits for the lock, so that a release needs no scan of the key index.
    """

    rivals: Rivals
    _unread: Iterator[bytes]
    """The keys that may have been contenders when the queue was created, and that `scan` has not read yet."""
    waiters: dict[LockWaiter, None] = field(factory=dict)
    _known: dict[bytes, tuple[int, int]] = field(factory=dict)
    """The create revision of each contender, and the permits that are recorded for it, or 0."""
    _order: list[int] = field(factory=list)
    """The create revisions of all contenders, sorted."""
    _by_permits: dict[int, list[int]] = field(factory=dict)
    """For each recorded number of permits, the sorted create revisions of the contenders that gave it. The records are
    replicated, so they also cover holders, and keys that wait at other members."""
    _parked: dict[int, list[LockWaiter]] = field(factory=dict)
    """The blocked waiters, keyed by how many holders each allows the lock to have at once (its permits, more than 1 for
    a semaphore). Each list is sorted by the create revision of the waiters' keys."""

    @property
    def key_count(self) -> int:
        """How many contenders the queue has found so far."""
        return len(self._order)

    def scan(self, locks: Locks) -> bool:
        """Load one more slice of the existing keys, and return True once all are loaded.

        Even while loading is incomplete, the caller must call `update` for each key that changes.
        """
        keys = list(islice(self._unread, SCAN_SLICE_KEYS))
        for key in keys:
            self.update(key, locks)
        return len(keys) < SCAN_SLICE_KEYS

    def update(self, key: bytes, locks: Locks) -> None:
        """Update the queue from the current state of one key, which may have been created or deleted."""
        old, permits = self._known.pop(key, (0, 0))
        if old:
            del self._order[bisect_left(self._order, old)]
        if permits:
            alike = self._by_permits[permits]
            del alike[bisect_left(alike, old)]
            if not alike:
                del self._by_permits[permits]
        if created := self.rivals.create_revision(locks, key):
            permits = locks.noted_permits(key)
            self._known[key] = created, permits
            insort(self._order, created)
            if permits:
                insort(self._by_permits.setdefault(permits, []), created)

    def is_behind(self, wait: LockWait) -> bool:
        """Return True if the waiting key is blocked, because older contenders take up all the lock's permits."""
        return wait.create_revision > min(self._last_within(self.rivals.permits(wait.permits)), self._last_allowed())

    def _last_within(self, permits: int) -> float:
        """Return the highest create revision that has fewer than `permits` contenders ahead of it."""
        return self._order[permits - 1] if len(self._order) >= permits else math.inf

    def _last_allowed(self) -> float:
        """Return the highest create revision that the permits of all contenders ahead of it let in (S25).

        A number binds every key behind the oldest one that gave it. So this costs one step for each different number,
        however long the queue is.
        """
        limits = (max(alike[0], self._last_within(permits)) for permits, alike in self._by_permits.items())
        return min(limits, default=math.inf)

    def park(self, waiter: LockWaiter) -> None:
        """Store a blocked waiter, so that `ready` returns it once enough older contenders have gone."""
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
        """Return the parked waiters that are no longer blocked by older contenders."""
        ready: list[LockWaiter] = []
        last_allowed = self._last_allowed()
        for permits, parked in self._parked.items():
            ready += parked[: bisect_right(parked, min(self._last_within(permits), last_allowed), key=_CREATED)]
        return ready
