"""Decides which of two clusters stops, when one was recovered or restored from the other (S49). Pure.

Members see different things at different times. So none decides for good: each adds what it can prove to the `choice`
of a `Replacement`, and the highest choice holds wherever it comes.

1. `OLD_YIELDS`: an old member stops its cluster for an unused new one, unless its quorum has served since before that
   was made.
2. `NEW_YIELDS`: the only member of an unused new cluster stops it if an old one shows such a quorum. No old member
   makes this choice, because it cannot know whether the new cluster has been used since it answered.
3. `NEW_IS_USED`: a member of either cluster stops the old one, if the new one has been used.
4. Each higher choice comes of an operator's `recover --resume`.

docs/internals/successors.md has the reasons.
"""

from __future__ import annotations

from collections.abc import Iterable, Set
from enum import Enum, auto
from typing import Final

from attrs import evolve

from coord.mvcc.revisions.revision_floor import first_revision
from coord.protocol.cluster_ids import is_related
from coord.protocol.peer.choice import NEW_IS_USED, NEW_YIELDS, NO_CHOICE, OLD_YIELDS, Cause, Choice, Side
from coord.protocol.peer.cluster_status import REPLACEMENTS_MAX, ClusterStatus, Interval, Replacement

_REVISION_MARGIN: Final = 10**6
"""The member that has answered may lag, and its cluster goes on until it hears of the choice."""
_DOUBTED_CHOICE_MAX: Final = Choice.from_wire(1_000)
"""An unknown key must not use up the numbers."""


class Proof(Enum):
    """Which keys that are not registered here have given one answer."""

    NONE = auto()
    OLD_VOTER = auto()
    OLD_MAJORITY = auto()


def proof_of(own: ClusterStatus, key: bytes, agreeing: Set[bytes]) -> Proof:
    """Return what an answer from `key` proves. `agreeing` are all keys that have given it in this round."""
    voters = [one.old_keys for one in own.replacements if one.new == own.cluster_id and key in one.old_keys]
    # S52: one lost disk is never enough, even if it was the only voter's.
    if any(len(agreeing & set(keys)) > max(1, len(keys) // 2) for keys in voters):
        return Proof.OLD_MAJORITY
    return Proof.OLD_VOTER if voters else Proof.NONE


def claim_of(own: ClusterStatus, other: ClusterStatus) -> Choice:
    """Return the choice that another cluster says was made between the two."""
    claims = (one.choice for one in merged(own.cluster_id, merged(other.cluster_id, other.replacements)))
    return next((choice for choice in claims if choice <= _DOUBTED_CHOICE_MAX), NO_CHOICE)


def was_resumed(own: ClusterStatus, other: ClusterStatus) -> bool:
    """Return whether another cluster says that an operator has chosen between the two."""
    return claim_of(own, other).cause is Cause.OPERATOR


def joined(served: Interval | None, other: Interval | None, break_ms: int) -> Interval | None:
    """Return the later of two times of service. It includes the earlier one, unless a break lies between them."""
    if served is None or other is None:
        return served or other
    (begin, end), (later_begin, later_end) = sorted((served, other))
    return (begin if later_begin - end <= break_ms else later_begin), max(end, later_end)


def learned(own: ClusterStatus, other: ClusterStatus, *, is_at_member: bool) -> tuple[Replacement, ...]:
    """Return the replacements that a member knows after the answer `other`. Both have `served` only if that lasts.

    `is_at_member` is true if the answer came from the address of one of its members. Else that was a predecessor's.
    """
    news: Iterable[Replacement] = ()
    if other.cluster_id == own.cluster_id:
        news = other.replacements if is_at_member else ()
    elif (found := between(own, other)) is not None and (is_at_member or found.new == own.cluster_id):
        # A stopped cluster stops no other, or three could stop each other in a circle.
        if other.stopped_by is None:
            news = (_decided(found, own, other),)
        elif found.stopped != own.cluster_id:
            news = (found,)
    known = merged(own.cluster_id, (*own.replacements, *news))
    # An old member keeps nothing that would stop it only later, at a break, when the new cluster may be long gone.
    return tuple(
        one
        for one in known
        if one.old != own.cluster_id
        or one.choice > OLD_YIELDS
        or (one.choice == OLD_YIELDS and not _began_before(own.served, one))
    )


def with_floor(own: ClusterStatus, other: ClusterStatus, now_s: float) -> tuple[Replacement, ...]:
    """Return the replacements of `own`. A choice over `other` gets a floor, unless `own` is far ahead (S55)."""
    revision = max(own.revision, floor_of(own.cluster_id, own.replacements))
    if own.stopped_by or not other.revision or other.revision + _REVISION_MARGIN <= revision:
        return own.replacements
    floor = first_revision(max(revision, other.revision), now_s)
    # A successor that has yielded gave out no token.
    return tuple(
        evolve(one, floor=floor)
        if one.stopped == other.cluster_id and one.choice != NEW_YIELDS and not one.floor
        else one
        for one in own.replacements
    )


def floor_of(cluster_id: int, replacements: Iterable[Replacement]) -> int:
    """Return the revision that a cluster must reach before it takes a write."""
    return max((one.floor for one in replacements if one.chosen == cluster_id), default=0)


def resumed(own: ClusterStatus, floor: int, claimed: Choice = NO_CHOICE) -> tuple[Replacement, ...]:
    """Return the replacements after an operator has chosen a stopped cluster over all that it has stopped for.

    `claimed` is the highest choice that one of those has shown, which this member may not have believed.
    """

    def reverse(one: Replacement) -> Replacement:
        other_side = Side.NEW if one.choice.stops is Side.OLD else Side.OLD
        return evolve(one, choice=max(one.choice, claimed).overruled(stops=other_side), floor=floor)

    return tuple(reverse(one) if one.stopped == own.cluster_id else one for one in own.replacements)


def doubted(
    own: ClusterStatus, other: ClusterStatus, proof: Proof, *, is_alone: bool, is_starting: bool, since_ms: int
) -> ClusterStatus | None:
    """Return what counts of an answer from a key that is not registered here, or None (S52).

    A successor has dropped the old keys, one from other hosts has none that its predecessor knows, and a removed host
    can claim to be either. `is_starting` is true until this member may serve. A quorum that has served since `since_ms`
    counts as running. docs/internals/successors.md has a table of the rules, whose rows the comments cite.
    """
    found = between(own, other)
    if found is None:
        return None
    known = next(iter(merged(other.cluster_id, own.replacements)), None)
    if known is None and found.new == own.cluster_id and _origins(own):
        # This cluster was restored from a backup that is older than the other cluster.
        known = Replacement(found.old, found.new, _made_ms(own))
    if known is None or (known.new != own.cluster_id and known.choice <= OLD_YIELDS):
        return _as_unused_successor(own, other, found, since_ms)

    is_plausible = found.new == known.new and found.choice <= _DOUBTED_CHOICE_MAX
    claim = evolve(known, choice=found.choice if is_plausible else known.choice, floor=0)
    # A resume needs the other cluster's nodes stopped. So these hear of it at a start without a running quorum.
    has_running_quorum = own.served is not None and own.served[0] <= since_ms
    is_cold = is_starting and not has_running_quorum
    if claim.stopped == own.cluster_id == known.new:
        # Rows 1 to 3: "the predecessor was resumed".
        is_believed = is_alone or (is_cold and proof is Proof.OLD_VOTER) or proof is Proof.OLD_MAJORITY
    elif claim.stopped == own.cluster_id:
        # Row 6: "the successor was resumed in turn".
        is_believed = is_cold
    else:
        # Row 7: "your own cluster was resumed". Only its own members can say that, or end its stop.
        is_believed = claim.choice.cause is not Cause.OPERATOR and known.stopped != own.cluster_id
    # Row 4: a revision leads to a floor, and that ends all locks.
    revision = other.revision if proof is Proof.OLD_MAJORITY else 0
    with_others = (one for one in other.replacements if own.cluster_id not in (one.old, one.new))
    return evolve(other, replacements=(claim if is_believed else known, *with_others), revision=revision)


def _as_unused_successor(
    own: ClusterStatus, other: ClusterStatus, found: Replacement, since_ms: int
) -> ClusterStatus | None:
    """Row 5: "this is a successor". It counts as unused and just made, so it stops only a member without a quorum."""
    if found.old != own.cluster_id or other.stopped_by is not None:
        return None
    made = Replacement(own.cluster_id, other.cluster_id, max(found.made_ms, since_ms), source=found.source)
    return ClusterStatus(other.cluster_id, max(other.started_ms, since_ms), (made,), is_used=False)


def between(one: ClusterStatus, other: ClusterStatus) -> Replacement | None:
    """Return how one of two clusters replaces the other, or None if none does."""
    if not is_related(one.cluster_id, other.cluster_id):
        return None
    known = merged(other.cluster_id, merged(one.cluster_id, (*one.replacements, *other.replacements)))
    old, new = sorted((one, other), key=lambda status: status.cluster_id)
    if known:
        found = known[0]
        new = one if found.new == one.cluster_id else other
        # A clock that was set back must not make a cluster younger than its process.
        return evolve(found, made_ms=min(found.made_ms, new.started_ms))
    if _origins(old) and _origins(new):
        # The ids of two restores of one backup have no order. The later waits at its first start: see `restore_guard`.
        old, new = sorted((old, new), key=_made_ms)
        if new.served is None:
            return None
    return Replacement(old.cluster_id, new.cluster_id, _made_ms(new))


def merged(cluster_id: int, replacements: Iterable[Replacement]) -> tuple[Replacement, ...]:
    """Return the highest choice between a cluster and each other one, oldest first."""
    best: dict[int, Replacement] = {}
    for one in replacements:
        if cluster_id and cluster_id in (one.old, one.new):
            known = best.setdefault(other := one.old if one.new == cluster_id else one.new, one)
            # Members may disagree on which of two clusters is the new one. They must still come to one choice.
            if (one.choice, one.new) > (known.choice, known.new):
                best[other] = evolve(one, made_ms=known.made_ms, old_urls=known.old_urls or one.old_urls)
            elif (one.choice, one.new) == (known.choice, known.new):
                best[other] = evolve(known, floor=max(known.floor, one.floor))
            old_keys = known.old_keys or one.old_keys
            best[other] = evolve(best[other], source=max(known.source, one.source), old_keys=old_keys)
            if one.new == known.new:
                best[other] = evolve(best[other], first_revision=max(known.first_revision, one.first_revision))
    return tuple(sorted(best.values(), key=lambda one: one.made_ms)[-REPLACEMENTS_MAX:])


def _decided(found: Replacement, own: ClusterStatus, other: ClusterStatus) -> Replacement:
    if found.choice > OLD_YIELDS:
        return found
    if found.old == own.cluster_id:
        return evolve(found, choice=NEW_IS_USED if other.is_used else OLD_YIELDS)
    if own.stopped_by is not None:
        return found
    if own.is_used:
        return evolve(found, choice=NEW_IS_USED)
    if other.served is not None and other.served[0] <= found.made_ms <= other.served[1]:
        return evolve(found, choice=NEW_YIELDS, floor=0)
    return found


def _began_before(served: Interval | None, replacement: Replacement) -> bool:
    return served is not None and served[0] <= replacement.made_ms


def _origins(status: ClusterStatus) -> list[int]:
    return [one.made_ms for one in status.replacements if one.new == status.cluster_id]


def _made_ms(status: ClusterStatus) -> int:
    """A cluster that an earlier release has made does not know when. It is at least as old as its process."""
    return min(max(_origins(status), default=status.started_ms), status.started_ms)
