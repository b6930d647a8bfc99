"""The queue of one lock: its contenders' keys in creation order, and the requests that wait at this member. Pure."""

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
    _created: dict[bytes, int] = field(factory=dict)
    _order: list[int] = field(factory=list)
    """The create revisions of all contenders (the values of `_created`), sorted."""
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
        if old := self._created.pop(key, 0):
            del self._order[bisect_left(self._order, old)]
        if created := self.rivals.create_revision(locks, key):
            self._created[key] = created
            insort(self._order, created)

    def is_behind(self, wait: LockWait) -> bool:
        """Return True if the waiting key is blocked, because older contenders take up all the lock's permits."""
        return bisect_left(self._order, wait.create_revision) >= self.rivals.permits(wait.permits)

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
        for permits, parked in self._parked.items():
            is_full = len(self._order) >= permits
            ready += parked[: bisect_right(parked, self._order[permits - 1], key=_CREATED)] if is_full else parked
        return ready
