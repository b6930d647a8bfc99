"""Decides which of two clusters stops, when one was recovered or restored from the other (S49). It does no I/O.

Members see different things at different times, so no member's decision is final. Each member records what it can prove
in the `choice` of a `Replacement`, and a higher choice overrides a lower one wherever it becomes known. From lowest to
highest:

1. `OLD_YIELDS`: a member of the old cluster stops it in favor of an unused new one, unless the old quorum has served
   without a break since before the new cluster was created.
2. `NEW_YIELDS`: the only member of an unused new cluster stops it, if the old cluster reports such an unbroken quorum.
   Members of the old cluster never make this choice, because the new cluster may have been used since it answered them.
3. `NEW_IS_USED`: a member of either cluster stops the old one, if the new one has been used.
4. All higher choices result from an operator's `recover --resume`.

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
"""A cluster that takes over from another need not raise its revision if it is at least this many revisions ahead. The
margin is needed because the other cluster's member that answered may lag, and that cluster keeps serving until it
learns that it must stop."""
_DOUBTED_CHOICE_MAX: Final = Choice.from_wire(1_000)
"""Decisions on which of two clusters stops are numbered, and the highest wins. This is the highest number that is
accepted from a peer with an unregistered key, so that such a peer cannot exhaust the numbers."""


class Proof(Enum):
    """How well an answer from unregistered keys is backed: by no old voter, by some, or by a majority of them.

    Old voters are the voters of the cluster that this one has replaced.
    """

    NONE = auto()
    OLD_VOTER = auto()
    OLD_MAJORITY = auto()


def proof_of(own: ClusterStatus, key: bytes, agreeing: Set[bytes]) -> Proof:
    """Return whether an answer from `key` is backed by voters of the replaced cluster, or even by their majority.

    `agreeing` holds the keys of all peers that gave the same answer in this round.
    """
    voters = [one.old_keys for one in own.replacements if one.new == own.cluster_id and key in one.old_keys]
    # S52: a majority of the replaced cluster's voters must consist of at least two host keys, so that a single stolen
    # disk is never enough, even if it belonged to the only voter.
    if any(len(agreeing & set(keys)) > max(1, len(keys) // 2) for keys in voters):
        return Proof.OLD_MAJORITY
    return Proof.OLD_VOTER if voters else Proof.NONE


def asserted_choice(own: ClusterStatus, other: ClusterStatus) -> Choice:
    """Return the decision on which of the two clusters stops, as asserted by the `other` cluster."""
    choices = (one.choice for one in merged(own.cluster_id, merged(other.cluster_id, other.replacements)))
    return next((choice for choice in choices if choice <= _DOUBTED_CHOICE_MAX), NO_CHOICE)


def was_resumed(own: ClusterStatus, other: ClusterStatus) -> bool:
    """Return whether the `other` cluster asserts that an operator chose between the two with `recover --resume`."""
    return asserted_choice(own, other).cause is Cause.OPERATOR


def joined(served: Interval | None, other: Interval | None, break_ms: int) -> Interval | None:
    """Merge two intervals in which a quorum has served.

    If the gap between them is longer than `break_ms`, only the later interval is returned.
    """
    if served is None or other is None:
        return served or other
    (begin, end), (later_begin, later_end) = sorted((served, other))
    return (begin if later_begin - end <= break_ms else later_begin), max(end, later_end)


def learned(own: ClusterStatus, other: ClusterStatus, *, is_at_member: bool) -> tuple[Replacement, ...]:
    """Return a member's records of which cluster replaces which, updated from a peer's status `other`.

    `own` is the member's own status. In both statuses, `served` is set only if the quorum is still serving.
    `is_at_member` is True if the answer came from the address of a member of the own cluster, and False if it came from
    the address of an older cluster that this one replaces.
    """
    news: Iterable[Replacement] = ()
    if other.cluster_id == own.cluster_id:
        news = other.replacements if is_at_member else ()
    elif (found := between(own, other)) is not None and (is_at_member or found.new == own.cluster_id):
        # A cluster that has itself stopped must not cause another to stop, or three clusters could stop each other in a
        # circle.
        if other.stopped_by is None:
            news = (_decided(found, own, other),)
        elif found.stopped != own.cluster_id:
            news = (found,)
    known = merged(own.cluster_id, (*own.replacements, *news))
    # If a record says that a new cluster replaces this member's own, keep it only if it settles which of the two stops.
    # Drop a record that would stop this cluster only after some later loss of its quorum, because the new cluster may
    # be long gone by then.
    return tuple(
        one
        for one in known
        if one.old != own.cluster_id
        or one.choice > OLD_YIELDS
        or (one.choice == OLD_YIELDS and not _began_before(own.served, one))
    )


def with_floor(own: ClusterStatus, other: ClusterStatus, now_s: float) -> tuple[Replacement, ...]:
    """Return the `Replacement` records of `own`, adding a minimum revision to the one that stops `other` (S55).

    This minimum, the floor, lies above the revisions of both clusters, so that fencing tokens keep rising in the
    cluster that continues. No floor is added if `own` is already far ahead of `other`.
    """
    revision = max(own.revision, floor_of(own.cluster_id, own.replacements))
    if own.stopped_by or not other.revision or other.revision + _REVISION_MARGIN <= revision:
        return own.replacements
    floor = first_revision(max(revision, other.revision), now_s)
    # Set the minimum revision in the record that stops the other cluster. None is needed if that is a new cluster which
    # stopped before it was ever used (`NEW_YIELDS`), because it has issued no fencing tokens.
    return tuple(
        evolve(one, floor=floor)
        if one.stopped == other.cluster_id and one.choice != NEW_YIELDS and not one.floor
        else one
        for one in own.replacements
    )


def floor_of(cluster_id: int, replacements: Iterable[Replacement]) -> int:
    """Return the revision that a cluster must reach before it takes a write."""
    return max((one.floor for one in replacements if one.chosen == cluster_id), default=0)


def resumed(own: ClusterStatus, floor: int, asserted: Choice = NO_CHOICE) -> tuple[Replacement, ...]:
    """Return the records of which cluster replaces which, after an operator has resumed the stopped cluster `own`.

    Every decision that stopped it is overruled by a higher one. `asserted` is the highest decision that the other
    clusters have asserted. It is overruled too, even if this member did not believe it.
    """

    def reverse(one: Replacement) -> Replacement:
        other_side = Side.NEW if one.choice.stops is Side.OLD else Side.OLD
        return evolve(one, choice=max(one.choice, asserted).overruled(stops=other_side), floor=floor)

    return tuple(reverse(one) if one.stopped == own.cluster_id else one for one in own.replacements)


def doubted(
    own: ClusterStatus, other: ClusterStatus, proof: Proof, *, is_alone: bool, is_starting: bool, since_ms: int
) -> ClusterStatus | None:
    """Return the believable part of a status that came from a key not registered here, or None (S52).

    Such answers cannot simply be ignored or trusted: a successor has dropped the old cluster's keys, and a successor on
    new hosts has keys that its predecessor never knew, but a removed host could pose as either cluster.

    `is_starting` is True until this member may serve. A quorum counts as running if it has served since `since_ms`. The
    comments below cite rows of the table of rules in docs/internals/successors.md.
    """
    found = between(own, other)
    if found is None:
        return None
    known = next(iter(merged(other.cluster_id, own.replacements)), None)
    if known is None and found.new == own.cluster_id and _origins(own):
        # This cluster has no record of the other one, because it was restored from a backup that predates the other
        # cluster.
        known = Replacement(found.old, found.new, _made_ms(own))
    if known is None or (known.new != own.cluster_id and known.choice <= OLD_YIELDS):
        return _as_unused_successor(own, other, found, since_ms)

    is_plausible = found.new == known.new and found.choice <= _DOUBTED_CHOICE_MAX
    assertion = evolve(known, choice=found.choice if is_plausible else known.choice, floor=0)
    # Resuming one cluster requires the other cluster's nodes to be stopped. Those nodes therefore learn of a real
    # resume only at a cold start, when their own quorum is not running.
    has_running_quorum = own.served is not None and own.served[0] <= since_ms
    is_cold = is_starting and not has_running_quorum
    if assertion.stopped == own.cluster_id == known.new:
        # A peer with an unregistered key asserts that the old cluster which this one replaced was resumed, so that this
        # cluster must stop. A sole member believes that. Any other needs a majority of the old voters' keys, or just
        # one if it is starting without a running quorum (rules 1 to 3 in docs/internals/successors.md).
        is_believed = is_alone or (is_cold and proof is Proof.OLD_VOTER) or proof is Proof.OLD_MAJORITY
    elif assertion.stopped == own.cluster_id:
        # This cluster was once replaced and then resumed. A peer with an unregistered key now asserts that the
        # replacing cluster was resumed in turn, so that this one must stop again. Believe that only at startup, while
        # this cluster has no running quorum (rule 6 in docs/internals/successors.md).
        is_believed = is_cold
    else:
        # Never believe a peer with an unregistered key that this member's own cluster was resumed. Only the cluster's
        # own members can report that, or end its stopped state (rule 7 in docs/internals/successors.md).
        is_believed = assertion.choice.cause is not Cause.OPERATOR and known.stopped != own.cluster_id
    # Accept the other cluster's revision only if a majority of the replaced cluster's voters report it. It can make
    # this cluster raise its own revision, which ends all locks (rule 4 in docs/internals/successors.md).
    revision = other.revision if proof is Proof.OLD_MAJORITY else 0
    with_others = (one for one in other.replacements if own.cluster_id not in (one.old, one.new))
    return evolve(other, replacements=(assertion if is_believed else known, *with_others), revision=revision)


def _as_unused_successor(
    own: ClusterStatus, other: ClusterStatus, found: Replacement, since_ms: int
) -> ClusterStatus | None:
    """Return the status to assume for a peer with an unregistered key that says that it replaces this cluster.

    Its cluster is treated as unused and just created, so it can stop only a member that has no running quorum (rule 5
    in docs/internals/successors.md).
    """
    if found.old != own.cluster_id or other.stopped_by is not None:
        return None
    made = Replacement(own.cluster_id, other.cluster_id, max(found.made_ms, since_ms), source=found.source)
    return ClusterStatus(other.cluster_id, max(other.started_ms, since_ms), (made,), is_used=False)


def between(one: ClusterStatus, other: ClusterStatus) -> Replacement | None:
    """Return the `Replacement` that says which of two clusters succeeds the other, or None if neither does."""
    if not is_related(one.cluster_id, other.cluster_id):
        return None
    known = merged(other.cluster_id, merged(one.cluster_id, (*one.replacements, *other.replacements)))
    old, new = sorted((one, other), key=lambda status: status.cluster_id)
    if known:
        found = known[0]
        new = one if found.new == one.cluster_id else other
        # The record says when the new cluster was restored or recovered. Cap that time at the start of the new
        # cluster's process: if a clock was set back, the cluster could otherwise seem to be created after its process
        # started.
        return evolve(found, made_ms=min(found.made_ms, new.started_ms))
    if _origins(old) and _origins(new):
        # Both clusters were restored, and the ids of two restores of one backup say nothing about their order, so use
        # their creation times. If the later one has not served yet, it waits at its first start instead: see
        # `restore_guard`.
        old, new = sorted((old, new), key=_made_ms)
        if new.served is None:
            return None
    return Replacement(old.cluster_id, new.cluster_id, _made_ms(new))


def merged(cluster_id: int, replacements: Iterable[Replacement]) -> tuple[Replacement, ...]:
    """Return one `Replacement` record for each cluster that replaces `cluster_id` or is replaced by it.

    If several records concern the same two clusters, the highest `choice` (decision on which of them stops) wins. The
    result is sorted by creation time, oldest first.
    """
    best: dict[int, Replacement] = {}
    for one in replacements:
        if cluster_id and cluster_id in (one.old, one.new):
            known = best.setdefault(other := one.old if one.new == cluster_id else one.new, one)
            # Keep the record with the higher decision on which cluster stops. Members may disagree on which of the two
            # clusters is the new one, so break ties by the new cluster's id, and all members still keep the same
            # record.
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
    """Return when a cluster was created by a restore or a recovery, but no later than the start of its process.

    A cluster that an earlier release created has no recorded time, so the start of its process is used.
    """
    return min(max(_origins(status), default=status.started_ms), status.started_ms)
