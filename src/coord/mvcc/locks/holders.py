"""Works out from the keys who holds a lock and who waits (S25). Granting a lock is the job of `node/locks/`.

Each holder or waiter has one key, called a contender, whose create revision is its place in the queue. A waiter becomes
the holder without a write of its own. So the time since which it holds the lock comes from history: it is that of the
revision at which the last key ahead of it was deleted. A compaction would remove that history, so it first saves the
time in the lease's row.

S47: there can be any number of locks and contenders, so they are read in slices. Other requests wait for a compaction,
so it skips as much work as it can. The rows that it stores must not depend on what it skips (S15).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import islice, repeat
from typing import Final, NamedTuple

from attrs import define, frozen

from coord.limits import LOCKS_NOTED_PER_COMPACTION
from coord.mvcc.backend import Backend
from coord.mvcc.cluster import ClusterState
from coord.mvcc.index.key_index import CREATE, LEASE, KeyIndex
from coord.mvcc.leases.table import LeaseTable, LiveNotes, LockNote
from coord.mvcc.records import decode_record
from coord.mvcc.slicing import SliceBudget, Steps, slice_keys
from coord.protocol.locks import READ, SIDES, WRITE, LockKind, contender_key, interval_of, prefix_of

INSTANCES: Final = b"/instance/"
PARTIES: Final = b"/party/"
_NO_LOCKS: Final = (INSTANCES, PARTIES)
"""Prefixes with these endings are normally not locks, although their keys are named after leases too. They hold the
instances of a service and the parties of a double barrier."""
_AMBIGUOUS: Final = _NO_LOCKS + SIDES
_RUN: Final = 16_384
"""This many lock names are sorted in one step. The sorted chunks are then merged."""

LockId = tuple[bytes, bool]
"""Identifies a lock as `(name, is_read_write)`. A plain lock and a read-write lock of the same name are listed
separately."""
type _Save = Callable[[int, bytes, LockNote, int, bool], None]
"""A callback that saves since when a lock's key has held or awaited the lock. Its arguments are the lease, the key, the
key's current metadata (`LockNote`), the Unix time in ms, and whether the key holds the lock."""


class Contender(NamedTuple):
    """The key of one holder or waiter in a lock's queue.

    `fence` is the key's create revision. `mode` is `read` or `write` for a read-write lock, and otherwise empty.
    """

    fence: int
    key: bytes
    lease: int
    mode: str


@frozen
class LockQueue:
    """The holders and waiters of a lock, oldest first. The first `held` of `contenders` hold the lock."""

    name: bytes
    kind: str
    permits: int
    contenders: list[Contender]
    held: int
    noted_permits: dict[bytes, int]
    """The permits that are recorded for each contender's key, or 0."""


def prefixes_of(lock: LockId) -> dict[str, bytes]:
    """Return the key prefixes under which a lock's holders and waiters queue, by mode (`read`, `write` or empty)."""
    name, is_read_write = lock
    return {"read": name + SIDES[0], "write": name + SIDES[1]} if is_read_write else {"": name + b"/"}


@define
class Locks:
    """Derives the state of locks from keys and leases. `time_ms` returns the Unix time of a revision, or 0."""

    backend: Backend
    index: KeyIndex
    leases: LeaseTable
    cluster: ClusterState
    time_ms: Callable[[int], int]

    def names(self, prefixes: list[bytes], budget: SliceBudget) -> Steps[Iterator[LockId]]:
        """Return the locks that the key prefixes `prefixes` belong to, sorted by name.

        A read-write lock has two prefixes, so it can appear twice in a row.
        """
        runs: list[Iterable[LockId]] = []
        noted: set[bytes] | None = None
        for begin in range(0, len(prefixes), _RUN):
            some = prefixes[begin : begin + _RUN]
            plain = [one[:-1] for one in some if not one.endswith(_AMBIGUOUS)]
            if len(plain) < len(some):
                noted = (yield from self._noted_as_plain(budget)) if noted is None else noted
                plain += [one[:-1] for one in some if one in noted]
                sides = [one[: one.rfind(b"/", 0, -1)] for one in some if one.endswith(SIDES) and one not in noted]
                runs.append(zip(sorted(sides), repeat(True)))
            runs.append(zip(sorted(plain), repeat(False)))
            if budget.should_yield(len(some) >> 2):
                yield
        return merge(*runs)

    def lock_of(self, prefix: bytes, lease: int) -> LockId | None:
        """Return the lock that the key of `lease` under `prefix` queues for, or None if it is not a lock's key."""
        if not prefix.endswith(_AMBIGUOUS) or self.noted_permits(contender_key(prefix, lease)):
            return prefix[:-1], False
        return (prefix_of(prefix[:-1])[:-1], True) if prefix.endswith(SIDES) else None

    def of_lease(self, lease: int, budget: SliceBudget) -> Steps[Iterator[LockId]]:
        """Return the locks that a lease holds or waits for, sorted by name."""
        prefixes = self.leases.prefixes_named_after(lease)
        at_once = slice_keys()
        runs = []
        for begin in range(0, len(prefixes), at_once):
            some = prefixes[begin : begin + at_once]
            runs.append(sorted(filter(None, [self.lock_of(prefix, lease) for prefix in some])))
            if budget.should_yield(len(some)):
                yield
        return merge(*runs)

    def queue(self, lock: LockId, budget: SliceBudget, limit: int | None = None) -> Steps[LockQueue]:
        """Return a lock's holders and waiters. Keys created while this runs are left out, since they come last.

        With `limit`, at most that many keys are read, or that many each of the readers and the writers of a read-write
        lock. The keys that this member has known the longest are read first.
        """
        named = self.leases.named
        sides = [(mode, list(islice(named.get(prefix, ()), limit))) for mode, prefix in prefixes_of(lock).items()]
        newest = self.index.keys_changed_at
        contenders = []
        own = {}
        is_election = False
        for mode, keys in sides:
            is_long = len(keys) > slice_keys()
            for key in keys:
                if (state := self.index.state(key)) is not None and state[CREATE] <= newest and state[LEASE]:
                    contenders.append(Contender(state[CREATE], key, state[LEASE], mode))
                    note = self.leases.note_of(state[LEASE], key, state[CREATE])
                    own[key] = note.permits
                    is_election = is_election or note.is_election
                budget.work += 1
                if is_long and budget.should_yield():
                    yield
        contenders.sort()
        if lock[1]:
            readers = next((place for place, one in enumerate(contenders) if one.mode == "write"), len(contenders))
            return LockQueue(lock[0], "read_write", 1, contenders, min(readers or 1, len(contenders)), own)
        # The clients of a semaphore may disagree about its number of permits. Here each key is judged by its own
        # number, or by the highest of the others if it has none. S15: a compaction stores this result, so the rule must
        # not change. `node/core/permits.py` narrows it to the holders that a node really admits.
        permits = max(own.values(), default=0) or 1
        held = next((place for place, one in enumerate(contenders) if place >= (own[one.key] or permits)), len(own))
        kind = "semaphore" if permits > 1 else "election" if is_election else "lock"
        return LockQueue(lock[0], kind, permits, contenders, held, own)

    def noted_permits(self, key: bytes) -> int:
        """Return the number of permits recorded for the lock key `key`, or 0 if none is recorded."""
        state = self.index.state(key)
        return 0 if state is None else self.leases.note_of(state[LEASE], key, state[CREATE]).permits

    def has_other_keys(self, prefix: bytes) -> bool:
        """Return True if `prefix` has keys that are not in its lock's queue. etcd's clients wait for those too."""
        keys = self.index.keys
        count = len(self.leases.named.get(prefix, ()))
        start, end = interval_of(prefix, LockKind.ETCD)
        # For a short queue, fetching `count + 1` keys is several times as fast as counting the range.
        return (len(keys.slice(start, end, count + 1)) if count < slice_keys() else keys.count(start, end)) > count

    def since_ms(self, queue: LockQueue, count: int, compacted: int, budget: SliceBudget) -> Steps[list[int]]:
        """Return the Unix time since which each of the queue's first `count` keys has held or awaited the lock.

        A time of 0 means that it is unknown.
        """
        asked = queue.contenders[:count]
        notes = yield from self._notes(asked, budget)
        open_ones = [one for one, note in zip(asked[: queue.held], notes, strict=False) if not note.is_held]
        gone = (yield from self._departures(queue, open_ones, compacted, budget)) if open_ones else []
        writers = [one for one in gone if one[2] != "read"]
        times = []
        for place, (one, note) in enumerate(zip(asked, notes, strict=True)):
            revision = 0
            if place < queue.held and not note.is_held:
                rivals = writers if one.mode == "read" else gone
                # Find the delete that gave this holder the lock, by leaving fewer than `permits` older keys in the
                # queue. `place` older keys still exist. So the last `spared` deletes of older keys came after it got
                # the lock, and the delete before those is the one that is wanted.
                if (spared := max(queue.permits - 1 - place, 0)) < len(rivals):
                    ends = (deleted for deleted, created, _ in rivals if created < one.fence < deleted)
                    revision = next(islice(ends, spared, None), 0)
                    budget.work += len(rivals) >> 5
            times.append(self.time_ms(revision) if revision else self._arrived_ms(note, compacted))
            if budget.should_yield(1):
                yield
        return times

    def queued_ms(self, one: Contender) -> int:
        """Return the Unix time at which the waiter `one` joined the queue, or 0 if that is unknown."""
        return self._note(one).since_ms or self.time_ms(one.fence)

    def save_times(self, compacted: int, next_compacted: int, budget: SliceBudget) -> Steps[set[int]]:
        """Save since when locks have been held or awaited, before a compaction to `next_compacted` erases that history.

        Each time goes into the metadata that the key's lease stores for it (`LockNote`). Return the leases whose stored
        rows have changed.
        """
        changed = set[int]()
        searched = 0
        live = LiveNotes()

        def save(lease: int, key: bytes, note: LockNote, since_ms: int, is_held: bool) -> None:
            new = LockNote(note.fence, note.permits, since_ms, is_held and since_ms > 0, note.is_election)
            if new != note and self.leases.note(lease, key, new, live):
                changed.add(lease)

        for lock in (yield from self.names((yield from self._unsaved(next_compacted, budget)), budget)):
            if (is_searched := self._save_uncontended(lock, compacted, next_compacted, save)) is None:
                is_searched = yield from self._save_queue(lock, compacted, next_compacted, save, budget)
            if (searched := searched + is_searched) == LOCKS_NOTED_PER_COMPACTION:
                # One compaction searches the history of only a limited number of locks, and that limit is reached. For
                # the remaining locks, replace the saved "held or waiting since" times by "unknown" if they are
                # outdated. Otherwise a waiter that has become the holder would show the time at which it began to wait.
                for later in (yield from self.names((yield from self._maybe_outdated(budget)), budget)):
                    if later > lock:
                        yield from self._save_queue(later, None, next_compacted, save, budget)
                    if budget.should_yield(1):
                        yield
                break
            if budget.should_yield(1 + 3 * is_searched):
                yield
        return changed

    def _unsaved(self, next_compacted: int, budget: SliceBudget) -> Steps[list[bytes]]:
        """Return the key prefixes of the locks whose "held or waiting since" times a compaction must save first.

        The result may include locks that need nothing saved.
        """
        named = self.leases.named
        saved = self.leases.saved
        state_of = self.index.state
        prefixes = [one for one in named if one not in saved]
        # The newest locks are at the end of `prefixes`. Drop them from there as long as all their keys were created at
        # or after the revision being compacted to, because such locks lose no history.
        while prefixes and not prefixes[-1].endswith(SIDES):
            for key in named[prefixes[-1]]:
                if (state := state_of(key)) is None or state[CREATE] < next_compacted:
                    return prefixes
                if budget.should_yield(1):
                    yield
            prefixes.pop()
        return prefixes

    def _mark_saved(self, lock: LockId) -> None:
        # Later compactions skip a lock in `leases.saved`, until a key under its prefix changes. Never add a read-write
        # lock: who holds it under `read/` also depends on the keys under `write/`, and the reverse, and a change there
        # would not remove the other prefix from the set.
        if not lock[1] and not (prefix := lock[0] + b"/").endswith(SIDES):
            self.leases.saved.add(prefix)

    def _save_uncontended(self, lock: LockId, compacted: int, next_compacted: int, save: _Save) -> bool | None:
        """Save since when a lock with a single key has been held, before a compaction erases that history.

        This is a fast path for `_save_queue`, and returns the same: whether the time was missing. Return None if the
        lock has or had other keys, so that `_save_queue` is needed.
        """
        name = lock[0]
        named = self.leases.named
        prefixes = (name + SIDES[0], name + SIDES[1]) if lock[1] else (name + b"/",)
        keys = named.get(prefixes[0]) or named[prefixes[-1]]
        if len(keys) > 1 or named.get(prefixes[-1], keys) is not keys:
            return None
        (key,) = keys
        if (state := self.index.state(key)) is None or state[CREATE] >= next_compacted:
            return False
        note = self.leases.note_of(state[LEASE], key, state[CREATE])
        if note.is_held:
            self._mark_saved(lock)
            return False
        if self.index.stored_keys(prefixes[0], prefixes[-1] + b"g", 2) != [key]:
            return None
        save(state[LEASE], key, note, self._arrived_ms(note, compacted), True)
        return True

    def _save_queue(
        self, lock: LockId, compacted: int | None, next_compacted: int, save: _Save, budget: SliceBudget
    ) -> Steps[bool]:
        """Save since when each key in a lock's queue has held or awaited the lock, before a compaction.

        Return True if any of those times was missing or outdated. If `compacted` is None, history is not searched, and
        missing or outdated times are saved as unknown.
        """
        queue = yield from self.queue(lock, budget)
        old = [one for one in queue.contenders if one.fence < next_compacted]
        notes = yield from self._notes(old, budget)
        if all(note.since_ms and note.is_held == (place < queue.held) for place, note in enumerate(notes)):
            if len(old) == len(queue.contenders):
                self._mark_saved(lock)
            return False
        times = None if compacted is None else (yield from self.since_ms(queue, len(old), compacted, budget))
        for place, (one, note) in enumerate(zip(old, notes, strict=True)):
            is_held = place < queue.held
            since_ms = times[place] if times else note.since_ms * (note.is_held == is_held)
            save(one.lease, one.key, note, since_ms, is_held)
            if budget.should_yield(1):
                yield
        return True

    def _maybe_outdated(self, budget: SliceBudget) -> Steps[list[bytes]]:
        """Return the key prefixes of the locks whose saved "held or waiting since" times may be outdated.

        That happens, for example, when a waiter has become the holder since its time was saved.
        """
        named = self.leases.named
        found = set[bytes]()
        for notes in self.leases.notes():
            for key, note in notes.items():
                if note.since_ms and (prefix := prefix_of(key)) not in self.leases.saved and prefix in named:
                    sides = [prefix]
                    if prefix.endswith(SIDES):
                        name = prefix_of(prefix[:-1])
                        sides = [side for side in (name + READ, name + WRITE) if side in named]
                    if not note.is_held or len(sides) > 1 or len(named[prefix]) > 1:
                        found.update(sides)
            if budget.should_yield(1 + (len(notes) >> 2)):
                yield
        return list(found)

    def _noted_as_plain(self, budget: SliceBudget) -> Steps[set[bytes]]:
        """Return the key prefixes of plain locks and semaphores whose names end like `x/party` or `x/read`.

        Their keys look like those of a barrier, a service or a read-write lock. They can be told apart only because a
        number of permits is recorded in their metadata (`LockNote`).
        """
        named = self.leases.named
        found = set[bytes]()
        for notes in self.leases.notes():
            for key, note in notes.items():
                is_noted = note.permits and (prefix := prefix_of(key)).endswith(_AMBIGUOUS)
                if is_noted and key in named.get(prefix, ()) and self.noted_permits(key):
                    found.add(prefix)
            if budget.should_yield(1 + (len(notes) >> 2)):
                yield
        for key in list(self.leases.spilled):
            if (prefix := prefix_of(key)).endswith(_AMBIGUOUS):
                found.add(prefix)
            if budget.should_yield(1):
                yield
        return found

    def _arrived_ms(self, note: LockNote, compacted: int) -> int:
        return note.since_ms or (self.time_ms(note.fence) if note.fence >= compacted else 0)

    def _notes(self, contenders: list[Contender], budget: SliceBudget) -> Steps[list[LockNote]]:
        notes = list[LockNote]()
        at_once = slice_keys()
        for begin in range(0, len(contenders), at_once):
            notes += map(self._note, contenders[begin : begin + at_once])
            if budget.should_yield((len(notes) - begin) >> 2):
                yield
        return notes

    def _note(self, one: Contender) -> LockNote:
        return self.leases.note_of(one.lease, one.key, one.fence)

    def _departures(
        self, queue: LockQueue, holders: list[Contender], compacted: int, budget: SliceBudget
    ) -> Steps[list[tuple[int, int, str]]]:
        """Return the keys that were in a lock's queue when one of `holders` joined it, and have been deleted since.

        Each is given as `(delete revision, create revision, mode)`, the latest delete first.
        """
        found: set[tuple[int, int, str]] = set()
        arrivals = sorted({max(one.fence, compacted) for one in holders})
        for mode, prefix in prefixes_of((queue.name, queue.kind == "read_write")).items():
            start, end = interval_of(prefix)
            while keys := self.index.slice(start, end, slice_keys(), arrivals[0]):
                start = keys[-1] + b"\0"
                for key in keys:
                    if key.find(b"/", len(prefix)) >= 0:
                        continue
                    for deleted in self.index.deletes_after(key, arrivals):
                        if created := self._created(prefix, key, deleted):
                            found.add((deleted, created, mode))
                if budget.should_yield(len(keys)):
                    yield
                if len(keys) < slice_keys():
                    break
        return sorted(found, reverse=True)

    def _created(self, prefix: bytes, key: bytes, deleted: int) -> int:
        """Return the create revision of `key` before its delete at `deleted`, or 0 if it was not a lock's key."""
        if (position := self.index.position_at(key, deleted - 1)) is None:
            return 0
        _, created, _, _, lease, _ = decode_record(self.backend.read(*position))
        return created if key == contender_key(prefix, lease) else 0
