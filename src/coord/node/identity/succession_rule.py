"""Decides which of two clusters stops, when one was recovered or restored from the other (S49). Pure.

Members see different things at different times. So none decides for good: each adds what it can prove to the `choice`
of a `Replacement`, and the highest choice holds wherever it comes.

1. An old member stops its cluster, unless its quorum has served since before the new one was made.
2. A new member stops its own cluster if an old one shows such a quorum. No old member makes this choice, because it
   could die with it, and bring it back when the new cluster has served for a week.
3. Each further choice is an operator's.

docs/internals/successors.md has the reasons.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from attrs import evolve

from coord.protocol.cluster_ids import is_related
from coord.protocol.peer.cluster_status import REPLACEMENTS_MAX, ClusterStatus, Interval, Replacement

_OLD_STOPS: Final = 1
_NEW_STOPS: Final = 2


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
        news = (_decided(found, own, other),)
    known = merged(own.cluster_id, (*own.replacements, *news))
    # An old member keeps nothing that would stop it only later, at a break, when the new cluster may be long gone.
    return tuple(
        one
        for one in known
        if one.old != own.cluster_id or one.choice > _OLD_STOPS or (one.choice and not _began_before(own.served, one))
    )


def doubted(own: ClusterStatus, other: ClusterStatus, *, is_alone: bool, since_ms: int) -> ClusterStatus | None:
    """Return what counts of an answer from an unknown key, or None (S52).

    A cluster that was restored on other hosts shares no key with its predecessor, and a removed host can claim to be
    either. So a predecessor is believed only by a cluster of one member. A successor counts as made at `since_ms`
    at the earliest, so it cannot stop a quorum that has served since before.
    """
    if any(one.old == other.cluster_id and one.new == own.cluster_id for one in own.replacements):
        return other if is_alone else None
    found = between(own, other)
    if found is None or found.old != own.cluster_id or other.stopped_by is not None:
        return None
    made = Replacement(own.cluster_id, other.cluster_id, max(found.made_ms, since_ms))
    return ClusterStatus(other.cluster_id, max(other.started_ms, since_ms), (made,))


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
    return tuple(sorted(best.values(), key=lambda one: one.made_ms)[-REPLACEMENTS_MAX:])


def _decided(found: Replacement, own: ClusterStatus, other: ClusterStatus) -> Replacement:
    # A stopped cluster stops no other, or three could stop each other in a circle.
    if other.stopped_by is not None:
        return found
    if found.old == own.cluster_id:
        return evolve(found, choice=max(found.choice, _OLD_STOPS))
    if other.served is not None and other.served[0] <= found.made_ms <= other.served[1]:
        return evolve(found, choice=max(found.choice, _NEW_STOPS))
    return found


def _began_before(served: Interval | None, replacement: Replacement) -> bool:
    return served is not None and served[0] <= replacement.made_ms


def _origins(status: ClusterStatus) -> list[int]:
    return [one.made_ms for one in status.replacements if one.new == status.cluster_id]


def _made_ms(status: ClusterStatus) -> int:
    """A cluster that an earlier release has made does not know when. It is at least as old as its process."""
    return min(max(_origins(status), default=status.started_ms), status.started_ms)
