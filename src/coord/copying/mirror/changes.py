"""Groups the changes from a mirror's source cluster into transactions for its target cluster. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import takewhile
from typing import Any, Final, NamedTuple

from attrs import define, field, frozen

from coord.copying.mirror.leased_copies import LeasedCopies
from coord.protocol.locks import is_named_after, lease_in_name

Pair = tuple[bytes, bytes, int]
"""A key, its value and its lease."""
CHANGE_BYTES: Final = 32
"""The estimated overhead of one change or compare in a request, in addition to its key and value."""


class Record(NamedTuple):
    """A key as a cluster stores it, with the revisions at which it was created and last changed."""

    key: bytes
    value: bytes
    lease: int
    created: int
    changed: int


class Event(NamedTuple):
    """A change of a key in the source. A `value` of None means a delete."""

    revision: int
    key: bytes
    value: bytes | None
    lease: int = 0


class WatchMessage(NamedTuple):
    """A message of the source's watch, sent at the source's `revision`. If `is_fragment`, more of its events follow."""

    revision: int
    events: Sequence[Event] = ()
    is_created: bool = False
    is_fragment: bool = False

    @property
    def is_progress(self) -> bool:
        """True if the message only says that the watch has delivered all changes up to `revision`."""
        return not self.events and not self.is_created


@define
class Tally:
    """What a pass over the source's mirrored keys has seen."""

    keys: int = 0
    leased_prefix: bytes | None = None
    """The longest prefix that all keys with a lease share, or None if no key has a lease."""
    leased: LeasedCopies = field(factory=LeasedCopies)

    def add(self, key: bytes, copy: Pair) -> None:
        """Count the source's `key`, whose name in the target is that of `copy`."""
        self.keys += 1
        if copy[2]:
            self.leased.add(*copy)
            self.leased_prefix = common_prefix(key if self.leased_prefix is None else self.leased_prefix, key)


def common_prefix(one: bytes, other: bytes) -> bytes:
    """Return the longest prefix of both keys."""
    return bytes(byte for byte, _ in takewhile(lambda two: two[0] == two[1], zip(one, other, strict=False)))


@frozen
class Change:
    """A put or a delete to apply to the target cluster. A `value` of None means a delete."""

    key: bytes
    value: bytes | None
    lease: int = field(default=0, eq=False)
    """The key's lease in the source. The copy does not get it."""
    spared_lease: int = field(init=False, repr=False)
    """The lease id in the key's name, as in a lock's key, or 0. If the key has this lease in the target, it holds or
    waits for a lock there, and the change is skipped (S56)."""

    @spared_lease.default
    def _lease_in_name(self) -> int:
        return lease_in_name(self.key)

    @property
    def size_bytes(self) -> int:
        """The estimated size of this change in a request. Its revision is compared too, and a lock's lease."""
        return (CHANGE_BYTES + len(self.key)) * (3 if self.spared_lease else 2) + len(self.value or b"")


@frozen
class RevisionChanges:
    """The changes of one source revision, without those of its first `done` events, which need no writing any more."""

    revision: int
    changes: Sequence[Change]
    done: int = 0
    places: Sequence[int] = ()
    """If changes were left out, how many of the revision's events precede each that is left. A checkpoint counts
    events, as every release does, so that any of them can resume in the middle of a revision."""

    def after(self, count: int) -> RevisionChanges:
        """Return a copy without the first `count` changes."""
        done = self.places[count] if self.places else self.done + count
        return RevisionChanges(self.revision, self.changes[count:], done, self.places[count:])

    def latest(self) -> RevisionChanges:
        """Return a copy with only the last change of each key.

        A revision can change a key twice, with nested transactions or a delete that has an open end. The target would
        refuse both changes in one plain transaction, and an import's batch would reorder them.
        """
        last = {change.key: place for place, change in enumerate(self.changes)}
        if len(last) == len(self.changes):
            return self
        kept = sorted(last.values())
        places = [self.done + place for place in kept]
        return RevisionChanges(self.revision, [self.changes[place] for place in kept], self.done, places)


@define
class Reassembler:
    """Joins the events of a watch into whole revisions. A large revision comes in several fragments."""

    _open: RevisionChanges | None = None

    def feed(self, events: Iterable[tuple[int, Change]], *, is_fragment: bool) -> Iterator[RevisionChanges]:
        """Consume a watch message's events, and yield the revisions that are now complete.

        If `is_fragment`, the last revision continues in the next message, and is held back.
        """
        changes: list[Change] = []
        revision = 0
        if self._open is not None:
            revision = self._open.revision
            changes = list(self._open.changes)
            self._open = None
        for at, change in events:
            if at != revision and changes:
                yield RevisionChanges(revision, changes)
                changes = []
            revision = at
            changes.append(change)
        if changes and is_fragment:
            self._open = RevisionChanges(revision, changes)
        elif changes:
            yield RevisionChanges(revision, changes)


@frozen
class TxnLimits:
    """How many operations and bytes fit into one transaction on the target, leaving room for the checkpoint."""

    ops: int
    size_bytes: int

    def fill(self, changes: Iterable[Change]) -> Iterator[list[Change]]:
        """Split the changes into groups that each fit into a transaction. An oversized change gets its own group.

        A transaction cannot delete a key and put it again, so a new group starts between two consecutive changes of the
        same key.
        """
        group: list[Change] = []
        size = 0
        # A change to a lock's key is wrapped in a nested transaction that checks its lease. If a group has any such
        # change, the nesting counts as one more operation against the limit.
        is_nested = False
        for change in changes:
            size += change.size_bytes
            is_nested |= change.spared_lease > 0
            is_full = len(group) + is_nested >= self.ops or size > self.size_bytes
            if group and (is_full or group[-1].key == change.key):
                yield group
                group = []
                size = change.size_bytes
                is_nested = change.spared_lease > 0
            group.append(change)
        if group:
            yield group

    def fitting(self, changes: Iterable[Change]) -> int:
        """Return how many changes from the start of `changes` fit into one transaction."""
        return len(next(self.fill(changes)))


@frozen
class Batch:
    """The changes for one transaction on the target cluster, and how far the mirror has got after it.

    The target then has all source changes up to `revision`. If `part` is not 0, it has only the first `part` events of
    that revision.
    """

    changes: Sequence[Change]
    revision: int
    part: int


@define
class Backlog:
    """The queue of source revisions that have not been written to the target yet."""

    txn_limits: TxnLimits
    _steps: deque[RevisionChanges] = field(factory=deque)

    def add(self, step: RevisionChanges) -> None:
        """Add the next revision."""
        self._steps.append(step)

    def batches(self) -> Iterator[Batch]:
        """Drain the queue into one batch per transaction.

        A revision is only split if it is too large for one transaction, and no batch has the same key twice.
        """
        while self._steps:
            step = self._steps.popleft()
            count = self.txn_limits.fitting(step.changes)
            if count < len(step.changes):
                rest = step.after(count)
                self._steps.appendleft(rest)
                yield Batch(step.changes[:count], step.revision, rest.done)
            else:
                yield self._joined(step)

    def _joined(self, step: RevisionChanges) -> Batch:
        """Return one transaction with the source revision `step` and as many of the next queued ones as fit whole."""
        changes = list(step.changes)
        keys = {change.key for change in changes}
        while self._steps:
            more = self._steps[0].changes
            both = [*changes, *more]
            if self.txn_limits.fitting(both) < len(both) or not keys.isdisjoint(change.key for change in more):
                break
            step = self._steps.popleft()
            changes = both
            keys.update(change.key for change in more)
        return Batch(changes, step.revision, 0)


def differences(
    wanted: Iterable[Pair], found: Iterable[Pair], is_owners: Callable[[Pair], bool], left_alone: list[bytes]
) -> Iterator[Change]:
    """Yield the changes that make the target's keys (`found`) equal to the source's (`wanted`), without leases.

    Both must be sorted by key. S56: a key that holds or waits for a lock in the target is not changed, and a missing
    key is not created if `is_owners` says that its lease is alive in the target. Such keys are added to `left_alone` if
    the two sides differ.
    """
    for one, pair in by_key(wanted, found):
        if pair is not None and is_named_after(pair[0], pair[2]):
            if one != pair:
                left_alone.append(pair[0])
        elif pair is not None:
            yield from _changes_of(pair, one)
        elif one is not None and is_owners(one):
            left_alone.append(one[0])
        elif one is not None:
            yield Change(*one)


def by_key[Row: tuple[Any, ...]](
    wanted: Iterable[Row], found: Iterable[Row]
) -> Iterator[tuple[Row | None, Row | None]]:
    """Join two streams of rows that are sorted by their first item, the key. A stream that lacks a key gives None."""
    rest = iter(found)
    pair = next(rest, None)
    for one in wanted:
        while pair is not None and pair[0] < one[0]:
            yield None, pair
            pair = next(rest, None)
        if pair is not None and pair[0] == one[0]:
            yield one, pair
            pair = next(rest, None)
        else:
            yield one, None
    while pair is not None:
        yield None, pair
        pair = next(rest, None)


def _changes_of(found: Pair, wanted: Pair | None) -> Iterator[Change]:
    key, value, lease = found
    # S51: if the key has a different lease in the target than in the source, delete it before the put. A client that
    # owns something through that key, such as a queue item or a partition, guards its writes with a compare on the key,
    # which would still succeed after a put alone. If the lease is the same as in the source, an interrupted `--finish`
    # attached it, and no delete is needed.
    if wanted is None or lease not in (0, wanted[2]):
        yield Change(key, None)
    # Put the key even if the value is equal when it still has a lease, because the copy would be deleted when that
    # lease ends.
    if wanted is not None and (lease or value != wanted[1]):
        yield Change(*wanted)
