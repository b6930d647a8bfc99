"""Works out from the history of some keys how each holder's ownership ended, and which cases to report. Pure.

The same rule applies to all clients. A key is held by the client that attached its lease or, if it has no lease, wrote
its value. That "holding" ends when the key is deleted, or when a put replaces the lease or value. Comparing the author
of the write that began the holding with the author of the write that ended it shows whether the holder gave up the key
itself. A put that changes neither the value nor the lease does not end a holding.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import Enum, auto
from itertools import islice
from typing import Final

from attrs import evolve, frozen

from coord.client.admin.authors import Author
from coord.client.admin.writes import Write
from coord.mvcc.leases.owners import OwnedName, owned_by
from coord.mvcc.leases.table import LockNote
from coord.mvcc.locks.lock_rules import is_user_agent
from coord.protocol.authors import EXPIRY, REVOKE, WRITE
from coord.protocol.locks import prefix_of
from coord.protocol.queues.layout import HELD_OWNER
from coord.types import KeyValue, program_of

LOSSES_SHOWN: Final = 5
_OTHERS_SHOWN: Final = 2


class Verdict(Enum):
    """Who deleted or overwrote a key, relative to the client that held it."""

    OWN = auto()
    """A client with the holder's name, user and host. Only a node, which knows their ids, can tell two such apart."""
    ALIKE = auto()
    """A client with the same user and host as the holder, where both have no name or only the same user agent, as etcd
    clients do. It may or may not be the holder itself."""
    SAME_PROGRAM = auto()
    """Another process of the same program on the holder's host, such as the next command in a shell script."""
    UNKNOWN = auto()
    OTHER = auto()
    """Another client, or the expiry of the key's lease."""


@frozen
class Holding:
    """One client's ownership of a key, which a delete or an overwrite has ended.

    `pair` is the key just before that write, and `taken_at` is the revision at which the holder acquired it.
    """

    pair: KeyValue
    taken_at: int
    is_deleted: bool
    is_waiter: bool
    is_last: bool
    """True if no later change of the key is known."""
    waited_until: int = 0
    """The revision at which the key got its turn. If the permits are unknown, the last older key left then."""
    is_wait_certain: bool = False
    """True if `is_waiter` and `waited_until` rest on a record, and not on the assumption that there is one permit."""
    holder: Author | None = None
    verdict: Verdict = Verdict.UNKNOWN
    is_item: bool = False
    """True for the item of a queue, or its record, that was moved or deleted when a claim on it began or ended."""

    @property
    def is_overwrite(self) -> bool:
        """True if the key had no lease and was overwritten rather than deleted."""
        return not self.is_deleted and not self.pair.lease

    @property
    def is_missing(self) -> bool:
        """True if a key without a lease was deleted for good, which may be a mistake even of its own writer."""
        return self.is_deleted and self.is_last and not (self.pair.lease or self.is_item)

    @property
    def is_loss(self) -> bool:
        """True if a holder (not a waiter) lost the key, because its lease expired or another client removed it."""
        return self.verdict is Verdict.OTHER and not (self.is_waiter or self.is_overwrite or self.is_item)


@frozen
class End:
    """A write that ended the ownership of one or more keys, by deleting or overwriting them.

    `is_whole` is False if the write changed more keys than the search read.
    """

    revision: int
    time_ms: int | None
    holdings: list[Holding]
    is_whole: bool = True
    author: Author | None = None

    @property
    def main(self) -> Holding:
        """The most important of the affected keys to report: losses come first, then holders before waiters."""
        return min(self.holdings, key=lambda one: (not one.is_loss, one.is_waiter, one.is_overwrite))

    @property
    def may_end_lease(self) -> bool:
        """True if this write may be the expiry or revocation of the key's lease, rather than an ordinary write."""
        is_plain_write = self.author is not None and self.author.kind not in (EXPIRY, REVOKE)
        return bool(self.main.pair.lease) and self.main.is_deleted and not is_plain_write


def recipe_of(pair: KeyValue) -> OwnedName | None:
    """Return the lock or the service that a key belongs to, or None for an ordinary key."""
    return owned_by(pair.key, pair.lease, LockNote(pair.create_revision)) if pair.lease else None


def has_known_permits(pair: KeyValue, permits: Mapping[bytes, int]) -> bool:
    """Return whether a key belongs to one of the locks in `permits`."""
    return (recipe := recipe_of(pair)) is not None and recipe.name in permits


class Queues:
    """The keys that hold or wait for each lock at one revision, in order of creation.

    `permits` maps the name of each lock that is in use to its number of permits. Any other is taken to have one.
    """

    def __init__(self, pairs: Iterable[KeyValue], permits: Mapping[bytes, int]) -> None:
        self._permits = permits
        self._created: dict[bytes, list[int]] = defaultdict(list)
        for pair in pairs:
            self.add(pair)

    def add(self, pair: KeyValue) -> None:
        """Add a key to its lock's queue. Keys that neither hold nor wait for a lock are ignored."""
        if (recipe := recipe_of(pair)) and recipe.rivals:
            insort(self._created[prefix_of(pair.key)], pair.create_revision)

    def remove(self, pair: KeyValue) -> None:
        """Remove a key from its lock's queue of holders and waiters, if it is in it."""
        if (recipe := recipe_of(pair)) and recipe.rivals:
            created = self._created[prefix_of(pair.key)]
            at = bisect_left(created, pair.create_revision)
            if created[at : at + 1] == [pair.create_revision]:
                del created[at]

    def undo(self, write: Write) -> None:
        """Take the queues back to the revision before `write`."""
        for one in write.keys:
            if one.after is not None:
                self.remove(one.after)
            if one.before is not None:
                self.add(one.before)

    def is_waiter(self, pair: KeyValue) -> bool:
        """Return whether the key is waiting for its lock, because older keys take up all the permits (S25)."""
        if (recipe := recipe_of(pair)) is None:
            return False
        ahead = sum(bisect_left(self._created[prefix], pair.create_revision) for prefix in recipe.rivals)
        return ahead >= self._permits.get(recipe.name, 1)


def find_ends(writes: Sequence[Write], present: Collection[KeyValue], permits: Mapping[bytes, int]) -> list[End]:
    """Return the writes that ended a client's ownership of a key, newest first.

    `writes` must be newest first too, and `present` has the keys as of the newest write. Deleting a waiter's key looks
    just like deleting a holder's, so this function undoes the writes one by one to see who was ahead in the queue at
    the time.
    """
    taken_at = takings(writes)
    waited_until = turns(writes, present, permits)
    queues = Queues(present, permits)
    later = set[bytes]()
    ends = []
    for write in writes:
        queues.undo(write)
        # A claim begins by moving an item of its queue, but its end deletes only keys beside that of its owner.
        owners = (one for one in write.keys if b"/" + HELD_OWNER in one.key)
        claimed = tuple({one.key.rpartition(HELD_OWNER)[0] if one.after else prefix_of(one.key) for one in owners})
        holdings = [
            Holding(
                pair=one.before,
                taken_at=taken_at.get((one.key, one.before.mod_revision), one.before.mod_revision),
                is_deleted=one.after is None,
                is_waiter=queues.is_waiter(one.before),
                is_last=one.key not in later,
                waited_until=waited_until.get((one.key, one.before.create_revision), 0),
                is_wait_certain=has_known_permits(one.before, permits),
                is_item=not one.before.lease and one.key.startswith(claimed),
            )
            for one in write.keys
            if one.before is not None and (one.key, write.revision) not in taken_at
        ]
        # A put that only repeats the value of a key without a lease is no change.
        plain = {one.key for one in write.keys if one.after and not one.after.lease}
        later |= {one.key for one in write.keys} - {key for key in plain if (key, write.revision) in taken_at}
        if holdings:
            ends.append(End(write.revision, write.time_ms, holdings, len(write.keys) == write.puts + write.deletes))
    return ends


def turns(
    writes: Sequence[Write], present: Collection[KeyValue], permits: Mapping[bytes, int]
) -> dict[tuple[bytes, int], int]:
    """Return, for each holder that had waited in line, the revision of the write that made it the holder.

    The result is keyed by key and create revision. The arguments are those of `find_ends`.
    """
    queues = Queues(present, permits)
    # As the writes are undone, this has the keys that hold their lock, under each prefix that they compete with.
    holders: dict[bytes, dict[bytes, KeyValue]] = defaultdict(dict)

    def note(pair: KeyValue | None, *, is_holder: bool) -> None:
        if pair is not None and (recipe := recipe_of(pair)):
            for prefix in recipe.rivals:
                if is_holder and not queues.is_waiter(pair):
                    holders[prefix][pair.key] = pair
                else:
                    holders[prefix].pop(pair.key, None)

    for pair in present:
        note(pair, is_holder=True)
    found: dict[tuple[bytes, int], int] = {}
    for write in writes:
        queues.undo(write)
        for one in write.keys:
            note(one.after, is_holder=False)
            note(one.before, is_holder=True)
        for prefix in {prefix_of(one.key) for one in write.keys if one.before}:
            for pair in list(filter(queues.is_waiter, holders[prefix].values())):
                found[pair.key, pair.create_revision] = write.revision
                note(pair, is_holder=False)
    return found


def takings(writes: Sequence[Write]) -> dict[tuple[bytes, int], int]:
    """Find the puts that did not change a key's holder, and map each to the revision at which that holder took the key.

    The result is keyed by (key, revision of the put). Such a put keeps the key's lease or, if there is no lease, its
    value. An empty value means that the value was not read, so it never counts as unchanged.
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
    """Return the (key, revision) of each write whose author must be looked up before calling `judged`."""
    keys = {}
    for end in ends:
        keys[end.revision] = end.holdings[0].pair.key
        keys.update((one.taken_at, one.pair.key) for one in end.holdings)
    return sorted((key, revision) for revision, key in keys.items())


def judged(end: End, authors: Mapping[int, Author]) -> End:
    """Return a copy of the delete or overwrite `end`, with its author and each affected key's holder filled in.

    Each key also gets a `Verdict`, which says whether its holder gave it up or lost it. `authors` maps a revision to
    the client that wrote it.
    """
    author = authors.get(end.revision)
    # A client that releases its own keys only deletes keys of one lease. So if a write deletes keys of several leases,
    # it was not a release, even if its author looks like the holder.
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
        return Verdict.OTHER
    if author is None or holder is None:
        return Verdict.UNKNOWN
    if (author.user, author.address) != (holder.user, holder.address):
        return Verdict.OTHER
    if author.name == holder.name:
        return Verdict.OWN if author.name and not is_user_agent(author.name) else Verdict.ALIKE
    # The key of a lock or a service instance belongs to a session, which lives in one process. For such keys, another
    # process of the same program counts as a different client.
    is_same_program = program_of(author.name) == program_of(holder.name) and recipe_of(pair) is None
    return Verdict.SAME_PROGRAM if is_same_program else Verdict.OTHER


def worth_telling(ends: Sequence[End]) -> list[End]:
    """Select the writes to report, newest first.

    These are the newest write overall plus the newest few of each important category, so that later routine writes
    cannot hide, say, a lost lock.
    """
    removals = [end for end in ends if not end.main.is_overwrite]
    held = [end for end in removals if not end.main.is_waiter]
    by_program: dict[object, End] = {}
    for end in held:
        if (end.main.is_loss or end.main.is_item) and (by := end.author) is not None:
            by_program.setdefault((end.main.is_item, by.kind, program_of(by.name), by.user, by.address), end)
    sorts = (
        (ends, 1),
        (removals, 1),
        (held, 1),
        ((end for end in held if end.main.is_loss), LOSSES_SHOWN),
        # Also report the newest loss by each program, so that the routine deletes of one cannot hide another's. The
        # newest item of each program shows who consumes a queue.
        ((end for end in by_program.values() if end.main.is_loss), LOSSES_SHOWN),
        ((end for end in by_program.values() if end.main.is_item), LOSSES_SHOWN),
        # Also report the newest lease revocation by an etcd client that merely looks like the holder (same user agent,
        # user and host). etcd's clients release a lock with a delete, not a revoke, so the holder may have lost the
        # lock to another process, and nothing else would reveal that.
        ((end for end in held if end.main.verdict is Verdict.ALIKE and end.may_end_lease), 1),
        ((end for end in held if end.main.verdict in (Verdict.SAME_PROGRAM, Verdict.UNKNOWN)), 1),
        ((end for end in held if any(one.is_missing for one in end.holdings)), _OTHERS_SHOWN),
        ((end for end in held if end.holdings[1:] and not (end.main.pair.lease or end.main.is_item)), _OTHERS_SHOWN),
        ((end for end in ends if end.main.is_overwrite and end.main.verdict is Verdict.OTHER), _OTHERS_SHOWN),
    )
    chosen = {end.revision: end for sort, count in sorts for end in islice(sort, count)}
    return [chosen[revision] for revision in sorted(chosen, reverse=True)]
