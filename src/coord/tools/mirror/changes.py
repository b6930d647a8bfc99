"""Groups the changes of the source into transactions of the target. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from attrs import define, field, frozen

from coord.protocol.locks import is_named_after, lease_in_name

Pair = tuple[bytes, bytes, int]
"""A key, its value and its lease."""
CHANGE_BYTES: Final = 32
"""What a change takes in a request besides key and value."""


@frozen
class Change:
    """What happens to a key of the target. Without a value, it is deleted."""

    key: bytes
    value: bytes | None
    spared_lease: int = field(init=False, repr=False)
    """If the key has this lease in the target, it is a contender there, and is left alone (S56). 0 is none."""

    @spared_lease.default
    def _lease_in_name(self) -> int:
        return lease_in_name(self.key)

    @property
    def size_bytes(self) -> int:
        """The size in a request, with the compare of its lease."""
        return (CHANGE_BYTES + len(self.key)) * (2 if self.spared_lease else 1) + len(self.value or b"")


@frozen
class RevisionChanges:
    """The changes of one revision, or the rest of them after the first `done`."""

    revision: int
    changes: Sequence[Change]
    done: int = 0

    def after(self, count: int) -> RevisionChanges:
        """Return the revision without its first changes."""
        return RevisionChanges(self.revision, self.changes[count:], self.done + count)


@define
class Reassembler:
    """Joins the events of a watch into whole revisions. A large revision comes in several fragments."""

    _open: RevisionChanges | None = None

    def feed(self, events: Iterable[tuple[int, Change]], *, is_fragment: bool) -> Iterator[RevisionChanges]:
        """Yield the revisions that are complete. If `is_fragment`, the last one goes on in the next message."""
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
    """How much fits into one transaction besides the checkpoint."""

    ops: int
    size_bytes: int

    def fill(self, changes: Iterable[Change]) -> Iterator[list[Change]]:
        """Yield the changes in groups that fit. One that is too large is alone in its group.

        No transaction can delete a key and put it again, so a group ends between the two.
        """
        group: list[Change] = []
        size = 0
        is_nested = False  # the nested transactions of a group count as one more operation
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
        """Return how many of the first changes fit."""
        return len(next(self.fill(changes)))


@frozen
class Batch:
    """What one transaction writes, and how far the mirror is then."""

    changes: Sequence[Change]
    revision: int
    part: int


@define
class Backlog:
    """Revisions that the target does not have yet."""

    txn_limits: TxnLimits
    _steps: deque[RevisionChanges] = field(factory=deque)

    def add(self, step: RevisionChanges) -> None:
        """Add the next revision."""
        self._steps.append(step)

    def batches(self) -> Iterator[Batch]:
        """Yield everything. A revision that fits is never split, and no batch has a key twice."""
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
        """Add the revisions after `step`, while they fit whole."""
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
    """Yield what makes the pairs `found` equal to those `wanted`, without leases. Both are in the order of keys.

    S56: contenders among `found` are not changed, and a missing pair is not created if it `is_owners`. Their keys go to
    `left_alone` if the two sides differ in them.
    """
    for one, pair in _by_key(wanted, found):
        if pair is not None and is_named_after(pair[0], pair[2]):
            left_alone += [pair[0]] * (one != pair)
        elif pair is not None:
            yield from _changes_of(pair, one)
        elif one is not None and is_owners(one):
            left_alone.append(one[0])
        elif one is not None:
            yield Change(*one[:2])


def _by_key(wanted: Iterable[Pair], found: Iterable[Pair]) -> Iterator[tuple[Pair | None, Pair | None]]:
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
    # S51: the owner of a claim or a partition has a fence on its key, which a put alone would keep. The source's own
    # lease is from a cutover that was interrupted.
    if wanted is None or lease not in (0, wanted[2]):
        yield Change(key, None)
    # An old lease would take the copy away when it ends.
    if wanted is not None and (lease or value != wanted[1]):
        yield Change(key, wanted[1])
