"""Finds out from the writes to some keys how each holding of a key ended, and which ends are worth telling. Pure.

One rule serves all clients. A key is held by the client that gave it its lease or, without a lease, its value. The
holding ends when the key is deleted, or when a put replaces that lease or value. The authors of these two writes tell
whether the holder has ended it itself. A put that changes neither the value nor the lease ends nothing.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum, auto
from itertools import islice
from typing import Final

from attrs import evolve, frozen

from coord.client.admin.authors import Author
from coord.client.admin.writes import Write
from coord.mvcc.sessions.leases import LockNote
from coord.mvcc.sessions.lock_rules import is_user_agent
from coord.mvcc.sessions.owners import Owned, owned_by
from coord.protocol.authors import EXPIRY, REVOKE, WRITE
from coord.protocol.locks import prefix_of
from coord.types import KeyValue, program_of

LOSSES_SHOWN: Final = 5
_OTHERS_SHOWN: Final = 2


class Verdict(Enum):
    """Who has ended a holding."""

    OWN = auto()
    ALIKE = auto()
    """A client of etcd with the holder's user agent, user and host. Nothing tells the two apart."""
    SAME_PROGRAM = auto()
    """Another process of the holder's program on its host, as in a script that runs one command after the other."""
    UNKNOWN = auto()
    OTHER = auto()
    EXPIRED = auto()


@frozen
class Holding:
    """A key as it was just before its end. `taken_at` is the revision at which its holder took it."""

    pair: KeyValue
    taken_at: int
    is_deleted: bool
    has_lease_after: bool
    is_waiter: bool
    is_last: bool
    """True if no later change of the key is known."""
    repeated_at: int = 0
    """The newest of the puts that have since written the same value again, or 0."""
    holder: Author | None = None
    verdict: Verdict = Verdict.UNKNOWN
    is_logged_loss: bool = False

    @property
    def is_overwrite(self) -> bool:
        """True if a key without a lease has only got another value."""
        return not self.is_deleted and not self.pair.lease

    @property
    def is_loss(self) -> bool:
        """True if a holder, and not a waiter, has expired or was removed by somebody else."""
        is_lost = self.is_logged_loss or self.verdict in (Verdict.OTHER, Verdict.EXPIRED)
        return is_lost and not (self.is_waiter or self.is_overwrite)


@frozen
class End:
    """The holdings that one write has ended. `is_whole` is False if the write had more keys than were read."""

    revision: int
    time_ms: int | None
    holdings: list[Holding]
    is_whole: bool = True
    author: Author | None = None

    @property
    def main(self) -> Holding:
        """The holding that the reader most needs to know about."""
        return min(self.holdings, key=lambda one: (not one.is_loss, one.is_waiter, one.is_overwrite))

    @property
    def may_end_lease(self) -> bool:
        """True unless the write is known to have left the lease of its keys alive."""
        is_plain_write = self.author is not None and self.author.kind not in (EXPIRY, REVOKE)
        return bool(self.main.pair.lease) and self.main.is_deleted and not is_plain_write


def recipe_of(pair: KeyValue) -> Owned | None:
    """Return the lock or the service that a key belongs to, or None for an ordinary key."""
    return owned_by(pair.key, pair.lease, LockNote(pair.create_revision)) if pair.lease else None


class Queues:
    """The contenders that live at one revision. `permits` has the semaphores that are known, by name."""

    def __init__(self, pairs: Iterable[KeyValue], permits: Mapping[bytes, int]) -> None:
        self._permits = permits
        self._created: dict[bytes, list[int]] = defaultdict(list)
        for pair in pairs:
            self.add(pair)

    def add(self, pair: KeyValue) -> None:
        """Put a key into its queue, if it is a contender."""
        if (recipe := recipe_of(pair)) and recipe.rivals:
            insort(self._created[prefix_of(pair.key)], pair.create_revision)

    def remove(self, pair: KeyValue) -> None:
        """Undo `add`."""
        if (recipe := recipe_of(pair)) and recipe.rivals:
            created = self._created[prefix_of(pair.key)]
            at = bisect_left(created, pair.create_revision)
            if created[at : at + 1] == [pair.create_revision]:
                del created[at]

    def is_waiter(self, pair: KeyValue) -> bool:
        """Return whether so many older contenders live that this key has to wait (S25)."""
        if (recipe := recipe_of(pair)) is None:
            return False
        ahead = sum(bisect_left(self._created[prefix], pair.create_revision) for prefix in recipe.rivals)
        return ahead >= self._permits.get(recipe.name, 1)


def find_ends(writes: Sequence[Write], present: Iterable[KeyValue], permits: Mapping[bytes, int]) -> list[End]:
    """Return the ends among the writes. Both are the newest first, and `present` has the keys after the newest write.

    A waiter's key ends just like a holder's. So this undoes one write after the other, to see who was ahead of it.
    """
    taken_at = takings(writes)
    repeated_at: dict[bytes, int] = {}
    queues = Queues(present, permits)
    later = set[bytes]()
    ends = []
    for write in writes:
        for one in write.keys:
            if one.after is not None:
                queues.remove(one.after)
            if one.before is not None:
                queues.add(one.before)
        holdings = [
            Holding(
                pair=one.before,
                taken_at=taken_at.get((one.key, one.before.mod_revision), one.before.mod_revision),
                is_deleted=one.after is None,
                has_lease_after=bool(one.after and one.after.lease),
                is_waiter=queues.is_waiter(one.before),
                is_last=one.key not in later,
                repeated_at=repeated_at.get(one.key, 0),
            )
            for one in write.keys
            if one.before is not None and (one.key, write.revision) not in taken_at
        ]
        for one in write.keys:
            if one.after and not one.after.lease and (one.key, write.revision) in taken_at:
                repeated_at.setdefault(one.key, write.revision)
            else:
                later.add(one.key)
        if holdings:
            ends.append(End(write.revision, write.time_ms, holdings, len(write.keys) == write.puts + write.deletes))
    return ends


def takings(writes: Sequence[Write]) -> dict[tuple[bytes, int], int]:
    """Return the puts that have continued a holding, by key and revision, each with the revision that began it.

    Such a put keeps the key's lease or, without a lease, its value. An empty value stands for one that was not read.
    """
    taken_at: dict[tuple[bytes, int], int] = {}
    values: dict[bytes, bytes] = {}
    for write in reversed(writes):
        for one in write.keys:
            value = one.after.value if one.after else b""
            is_same_value = value == values.get(one.key) != b""
            values[one.key] = value
            if one.before and one.after and one.before.lease == one.after.lease and (one.after.lease or is_same_value):
                previous = one.before.mod_revision
                taken_at[one.key, write.revision] = taken_at.get((one.key, previous), previous)
    return taken_at


def writes_of(ends: Iterable[End]) -> list[tuple[bytes, int]]:
    """Return the writes whose authors `judged` needs, each as a key and a revision."""
    keys = {}
    for end in ends:
        keys[end.revision] = end.holdings[0].pair.key
        keys.update((one.taken_at, one.pair.key) for one in end.holdings)
    return sorted((key, revision) for revision, key in keys.items())


def judged(end: End, authors: Mapping[int, Author]) -> End:
    """Return an end with its author, its holders and their verdicts."""
    author = authors.get(end.revision)
    # A client releases what it holds under one lease. If look-alikes lose keys of several, the write was not theirs.
    is_sweep = len({one.pair.lease for one in end.holdings if one.is_deleted} - {0}) > 1
    holdings = []
    for one in end.holdings:
        holder = authors.get(one.taken_at)
        verdict = _verdict(author, holder, one.pair)
        is_taken = is_sweep and verdict in (Verdict.ALIKE, Verdict.SAME_PROGRAM)
        holdings.append(evolve(one, holder=holder, verdict=Verdict.OTHER if is_taken else verdict))
    return evolve(end, author=author, holdings=holdings)


def _verdict(author: Author | None, holder: Author | None, pair: KeyValue) -> Verdict:
    if author is not None and author.kind not in (WRITE, REVOKE):
        return Verdict.EXPIRED if author.kind == EXPIRY else Verdict.OTHER
    if author is None or holder is None:
        return Verdict.UNKNOWN
    if (author.user, author.address) != (holder.user, holder.address):
        return Verdict.OTHER
    if author.name == holder.name:
        return Verdict.OWN if author.name and not is_user_agent(author.name) else Verdict.ALIKE
    # The key of a lock or an instance belongs to a session, which lives in one process.
    is_same_program = program_of(author.name) == program_of(holder.name) and recipe_of(pair) is None
    return Verdict.SAME_PROGRAM if is_same_program else Verdict.OTHER


def worth_telling(ends: Sequence[End]) -> list[End]:
    """Return the newest end and the newest ones of each sort that later routine must not hide, the newest first."""
    removals = [end for end in ends if not end.main.is_overwrite]
    held = [end for end in removals if not end.main.is_waiter]
    sorts = (
        (ends, 1),
        (removals, 1),
        (held, 1),
        ((end for end in held if end.main.is_loss), LOSSES_SHOWN),
        # If these were losses, nothing would show it. etcd's clients release a lock by a delete, and not by a revoke.
        ((end for end in held if end.main.verdict is Verdict.ALIKE and end.may_end_lease), 1),
        ((end for end in held if end.main.verdict in (Verdict.SAME_PROGRAM, Verdict.UNKNOWN)), 1),
        # Keys without a lease that are still missing may have been deleted by mistake, even by their own writer.
        ((end for end in held if any(one.is_last and not one.pair.lease for one in end.holdings)), _OTHERS_SHOWN),
        ((end for end in held if len(end.holdings) > 1 and not end.main.pair.lease), _OTHERS_SHOWN),
        ((end for end in ends if end.main.is_overwrite and end.main.verdict is Verdict.OTHER), _OTHERS_SHOWN),
    )
    chosen = {end.revision: end for sort, count in sorts for end in islice(sort, count)}
    return [chosen[revision] for revision in sorted(chosen, reverse=True)]
