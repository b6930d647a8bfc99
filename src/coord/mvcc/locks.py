"""Who holds a lock and who waits for it, as the keys say (S25). Nothing here runs when a lock is taken or released.

A waiter becomes the holder without a write of its own. So history says since when it holds: from the revision at which
the last key ahead of it was deleted. A compaction would remove that, so it first saves the time in the lease's row.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from typing import Final, NamedTuple

from attrs import define, frozen

from coord.limits import LOCKS_NOTED_PER_COMPACTION
from coord.mvcc.backend import Backend
from coord.mvcc.key_index import KeyIndex
from coord.mvcc.leases import LeaseTable, LockNote
from coord.mvcc.records import decode_record
from coord.mvcc.slicing import SliceBudget, Steps, slice_keys
from coord.protocol.locks import READ, WRITE, contender_key, interval_of, prefix_of

INSTANCES: Final = b"/instance/"
_NO_LOCKS: Final = (INSTANCES, b"/party/")
"""The instances of a service and the parties of a double barrier are named after their leases too."""
_SIDES: Final = (b"/" + READ, b"/" + WRITE)
_RUN: Final = 4_096

LockId = tuple[bytes, bool]
"""A name, and whether it is that of a read-write lock. A plain lock of the same name is another one."""


class Contender(NamedTuple):
    """A key in the queue of a lock. `mode` is `read`, `write` or empty."""

    fence: int
    key: bytes
    lease: int
    mode: str


@frozen
class LockQueue:
    """The contenders of a lock, the oldest first. The first `held` of them hold it."""

    name: bytes
    kind: str
    permits: int
    contenders: list[Contender]
    held: int


def prefixes_of(lock: LockId) -> dict[str, bytes]:
    """Return the prefixes of a lock's contenders, by mode."""
    name, is_read_write = lock
    return {"read": name + _SIDES[0], "write": name + _SIDES[1]} if is_read_write else {"": name + b"/"}


@define
class Locks:
    """Reads locks. `time_ms` returns the Unix time of a revision, or 0."""

    backend: Backend
    index: KeyIndex
    leases: LeaseTable
    time_ms: Callable[[int], int]

    def names(self, prefix: bytes, budget: SliceBudget) -> Steps[Iterator[LockId]]:
        """Return the locks whose names begin with `prefix`, in order. A read-write lock can come twice in a row."""
        named = self.leases.named
        prefixes, runs = list(named), []
        for begin in range(0, len(prefixes), _RUN):
            some = [one for one in prefixes[begin : begin + _RUN] if one.startswith(prefix) and one in named]
            runs.append(sorted(filter(None, [self._lock_of(one, named[one]) for one in some])))
            if budget.should_yield(sum(len(named[one]) for one in some) >> 2):
                yield
        return merge(*runs)

    def of_lease(self, lease: int) -> list[LockId]:
        """Return the locks that a lease holds or waits for."""
        prefixes = self.leases.prefixes_named_after(lease)
        return sorted(filter(None, {self._lock_of(prefix, [contender_key(prefix, lease)]) for prefix in prefixes}))

    def queue(self, lock: LockId, budget: SliceBudget) -> Steps[LockQueue]:
        """Return a lock's queue. Keys that are created between two slices are left out, since they come last."""
        sides = [(mode, list(self.leases.named.get(prefix, ()))) for mode, prefix in prefixes_of(lock).items()]
        newest, contenders = self.index.keys_changed_at, []
        for mode, keys in sides:
            for key in keys:
                if (state := self.index.state(key)) is not None and state[2] <= newest and state[4]:
                    contenders.append(Contender(state[2], key, state[4], mode))
                if len(keys) > slice_keys() and budget.should_yield(1):
                    yield
        contenders.sort()
        if lock[1]:
            readers = next((place for place, one in enumerate(contenders) if one.mode == "write"), len(contenders))
            return LockQueue(lock[0], "read_write", 1, contenders, min(readers or 1, len(contenders)))
        # Each contender waits by its own number of permits. One without a note is taken to agree with the others.
        notes = list(map(self._note, contenders))
        own = [note.permits for note in notes]
        permits = max(own, default=0) or 1
        held = next((place for place, count in enumerate(own) if place >= (count or permits)), len(own))
        kind = "semaphore" if permits > 1 else "election" if any(note.is_election for note in notes) else "lock"
        return LockQueue(lock[0], kind, permits, contenders, held)

    def since_ms(self, queue: LockQueue, count: int, compacted: int, budget: SliceBudget) -> Steps[list[int]]:
        """Return since when each of the first `count` contenders holds the lock, or waits for it. 0 is unknown."""
        asked = queue.contenders[:count]
        notes = [self._note(one) for one in asked]
        open_ones = [one for one, note in zip(asked[: queue.held], notes, strict=False) if not note.is_held]
        gone = (yield from self._departures(queue, open_ones, compacted, budget)) if open_ones else []
        times = []
        for place, (one, note) in enumerate(zip(asked, notes, strict=True)):
            revision = 0
            if place < queue.held and not note.is_held:
                ends = [
                    deleted
                    for deleted, created, mode in gone
                    if created < one.fence < deleted and "write" in (mode or "write", one.mode)
                ]
                # It had to see so many leave that fewer than `permits` were ahead. `place` of those are still there.
                spared = max(queue.permits - 1 - place, 0)
                revision = ends[spared] if len(ends) > spared else 0
            if revision:
                times.append(self.time_ms(revision))
            elif one.fence >= compacted and not note.since_ms:
                times.append(self.time_ms(one.fence))
            else:
                times.append(note.since_ms)
            if budget.should_yield(1 + (len(gone) >> 5)):
                yield
        return times

    def queued_ms(self, one: Contender) -> int:
        """Return since when a waiter waits, or 0."""
        return self._note(one).since_ms or self.time_ms(one.fence)

    def save_times(self, compacted: int, next_compacted: int, budget: SliceBudget) -> Steps[set[int]]:
        """Note the times that the next compaction removes. Return the leases whose rows have changed."""
        changed, searched = set[int](), 0
        for lock in (yield from self.names(b"", budget)):
            queue = yield from self.queue(lock, budget)
            old = [one for one in queue.contenders if one.fence < next_compacted]
            notes = list(map(self._note, old))
            if budget.should_yield(2 + len(old)):
                yield
            if all(note.since_ms and note.is_held == (place < queue.held) for place, note in enumerate(notes)):
                continue
            # Beyond the bound, "unknown" is saved. The time at which a holder began to wait would be a wrong one.
            searched += 1
            is_searched = searched <= LOCKS_NOTED_PER_COMPACTION
            times = (yield from self.since_ms(queue, len(old), compacted, budget)) if is_searched else None
            for place, (one, note) in enumerate(zip(old, notes, strict=True)):
                is_held = place < queue.held
                since_ms = times[place] if times else note.since_ms * (note.is_held == is_held)
                new = note._replace(since_ms=since_ms, is_held=is_held and since_ms > 0)
                if new != note and self.leases.note(one.lease, one.key, new):
                    changed.add(one.lease)
        return changed

    def _lock_of(self, prefix: bytes, keys: Iterable[bytes]) -> LockId | None:
        """Return the lock that `keys` below `prefix` contend for, or None if they are something else.

        A lock may be named `x/party` or `x/read`. Only a note tells it from the recipe that has such keys.
        """
        if not prefix.endswith(_NO_LOCKS + _SIDES) or any(map(self._has_permits, keys)):
            return prefix[:-1], False
        return (prefix_of(prefix[:-1])[:-1], True) if prefix.endswith(_SIDES) else None

    def _has_permits(self, key: bytes) -> bool:
        state = self.index.state(key)
        return state is not None and self.leases.note_of(state[4], key, state[2]).permits > 0

    def _note(self, one: Contender) -> LockNote:
        return self.leases.note_of(one.lease, one.key, one.fence)

    def _departures(
        self, queue: LockQueue, holders: list[Contender], compacted: int, budget: SliceBudget
    ) -> Steps[list[tuple[int, int, str]]]:
        """Return `(deleted, created, mode)` of the contenders that `holders` found when they came, the last first."""
        found: set[tuple[int, int, str]] = set()
        arrivals = sorted({max(one.fence, compacted) for one in holders})
        for mode, prefix in prefixes_of((queue.name, queue.kind == "read_write")).items():
            start, end = interval_of(prefix)
            while keys := self.index.slice(start, end, slice_keys(), 0):
                start = keys[-1] + b"\0"
                for key in keys:
                    if key.find(b"/", len(prefix)) >= 0:
                        continue
                    for deleted in self.index.deletes_after(key, arrivals):
                        if created := self._created(prefix, key, deleted):
                            found.add((deleted, created, mode))
                if budget.should_yield(len(keys)):
                    yield
        return sorted(found, reverse=True)

    def _created(self, prefix: bytes, key: bytes, deleted: int) -> int:
        """Return the create revision that a key had before a delete, or 0 if it was no contender."""
        if (position := self.index.position_at(key, deleted - 1)) is None:
            return 0
        _, created, _, _, lease, _ = decode_record(self.backend.read(*position))
        return created if key == contender_key(prefix, lease) else 0
