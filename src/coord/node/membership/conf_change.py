"""Validates membership changes and computes their results, with etcd's checks and error texts. It does no I/O.

The function for each change takes the membership that the leader has applied, with no other change under way. It
returns the next membership, or raises an `ApiError`. Those for automatic changes return None if there is nothing to do.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from attrs import evolve, frozen

from coord.config.addresses import parse_url
from coord.errors import ApiError, Code, FailedPrecondition, InvalidArgument, NotFound, Unavailable
from coord.limits import LEARNER_LAG_ENTRIES_MAX, LEARNERS_MAX, PEER_URLS_MAX
from coord.protocol.check import check_fingerprint
from coord.protocol.entries import Member, Membership
from coord.remedies import Remedy, advice, joined

Introduced = tuple[int, str, tuple[str, ...]]
"""`(incarnation, name, client URLs)`, from a member's hello."""

_IN_SYNC_PERCENT: Final = 90


class Move(NamedTuple):
    """A member's change of address: the peer URLs that the log has for it, and the new ones at which it answered."""

    old: tuple[str, ...]
    new: tuple[str, ...]


class NotLeader(FailedPrecondition):
    """Nothing was done, because this member does not lead. Another one should be asked."""

    def __init__(self) -> None:
        super().__init__("etcdserver: not leader")


def unhealthy(why: str) -> ApiError:
    """Return the error for a membership change that is unsafe because too few voters are reachable."""
    return Unavailable(joined("etcdserver: unhealthy cluster: ", why))


def bad_transferee(why: str = "") -> ApiError:
    """Return the error for a leadership transfer whose target is not another reachable voter."""
    return FailedPrecondition("etcdserver: bad leader transferee" + (f": {why}" if why else ""))


def describe_stuck(members: Sequence[Member]) -> str:
    """Return the message for members that answer heartbeats but accept no entries, and so do not help a quorum."""
    return f"{_names(members)} cannot accept log entries at the moment; see 'coord top'"


def transfer_failed(leader_id: int) -> ApiError:
    """Return the error for a leadership transfer that failed. `leader_id` is the current leader, or 0."""
    text = "etcdserver: request timed out, leader transfer took too long"
    return Unavailable(f"{text}: member {leader_id:x} is the leader" if leader_id else text, code=Code.UNAVAILABLE)


def _not_found() -> ApiError:
    return NotFound("etcdserver: member not found")


def _not_enough_started() -> ApiError:
    return FailedPrecondition("etcdserver: re-configuration failed due to not enough started members")


@frozen
class LeaderView:
    """The cluster as its leader sees it.

    `active` holds the leader and the members heard from within an election timeout. `match` is each follower's Raft
    match index, and `last_index` is the end of the leader's log. `stuck` members answer heartbeats but accept no
    entries.
    """

    membership: Membership
    active: frozenset[int]
    match: Mapping[int, int]
    last_index: int
    stuck: frozenset[int]

    @property
    def voters(self) -> list[Member]:
        """The members that vote once a joint configuration has ended."""
        return voters_of(self.membership)

    def get(self, member_id: int) -> Member:
        """Return the member with this id. Raises `NotFound` if there is none, or if it is being removed."""
        for member in self.membership.members:
            if member.id == member_id and member_id not in self.membership.removed:
                return member
        raise _not_found()

    def is_in_sync(self, member_id: int) -> bool:
        """Return whether a learner is reachable and not stuck, and has at least 90 % of the leader's log."""
        match = self.match.get(member_id, 0)
        return member_id in self.active - self.stuck and match * 100 >= self.last_index * _IN_SYNC_PERCENT


def voters_of(membership: Membership) -> list[Member]:
    """Return the members that vote and are not about to leave."""
    return [member for member in membership.members if not member.is_learner and member.id not in membership.removed]


def add(
    view: LeaderView, peer_urls: Sequence[Any], is_learner: bool, new_id: Callable[[], int]
) -> tuple[Membership, Member]:
    """Return the membership with a new member added, and that member. It always starts as a learner.

    A voter without any data could hold up every commit, so a member that is meant to vote is promoted automatically
    once it has caught up.
    """
    membership = view.membership
    urls, given = _checked_urls(peer_urls)
    if not is_learner:
        _check_started(view.voters, more=1)
    missing = [voter for voter in view.voters if voter.id not in view.active]
    # A learner may be added while a minority of voters is unreachable. A learner does not affect the quorum, and its
    # later promotion adds a reachable voter, which cannot cost the quorum either.
    if missing and (not is_learner or 2 * len(missing) >= len(view.voters)):
        remedy = "remove a dead member before adding another, but if the member will come back, wait for it instead"
        raise unhealthy(joined(f"{_names(missing)} cannot be reached; ", advice(Remedy.REMOVE_DEAD_MEMBER, remedy)))
    _check_unused(membership, urls, 0)
    if sum(member.is_learner for member in membership.members) >= LEARNERS_MAX:
        raise FailedPrecondition("etcdserver: too many learner members in cluster")
    member_id = _unused_id(membership, new_id)
    member = Member(member_id, "", urls, (), is_learner=True, becomes_voter=not is_learner, given_urls=given)
    return evolve(membership, members=(*membership.members, member)), member


def remove(view: LeaderView, ids: Sequence[int]) -> Membership:
    """Return the membership without these members. It is a joint one if more than one voter leaves (thesis §4.3)."""
    membership = view.membership
    leaving = {view.get(member_id).id for member_id in ids}
    staying = [voter for voter in view.voters if voter.id not in leaving]
    leaving_voters = [voter for voter in view.voters if voter.id in leaving]
    if leaving_voters:
        _check_started(staying)
        heard = sum(voter.id in view.active for voter in staying)
        if heard < len(staying) // 2 + 1:
            raise unhealthy(
                f"only {heard} of the {len(staying)} voters that would remain can be reached, which is not a quorum"
            )
        stuck = [voter for voter in staying if voter.id in view.stuck]
        if heard - len(stuck) < len(staying) // 2 + 1:
            raise unhealthy(describe_stuck(stuck))
    is_joint = len(leaving_voters) > 1
    gone = leaving - {voter.id for voter in leaving_voters} if is_joint else leaving
    return evolve(
        membership,
        members=tuple(member for member in membership.members if member.id not in gone),
        outgoing=frozenset(voter.id for voter in view.voters) if is_joint else frozenset(),
        removed=membership.removed | leaving,
    )


def leave_joint(membership: Membership) -> Membership:
    """Return the membership that follows a joint one. It has only the new configuration (thesis §4.3)."""
    staying = tuple(member for member in membership.members if member.id not in membership.removed)
    return evolve(membership, members=staying, outgoing=frozenset())


def update(view: LeaderView, member_id: int, peer_urls: Sequence[Any]) -> Membership:
    """Return the membership with a member's peer URLs replaced by `peer_urls`."""
    member = view.get(member_id)
    urls, given = _checked_urls(peer_urls)
    _check_unused(view.membership, urls, member_id)
    return _replaced(view.membership, evolve(member, peer_urls=urls, given_urls=given))


def move(membership: Membership, moves: Mapping[int, Move]) -> Membership | None:
    """Return the membership with the new peer URLs of members that have moved, or None if none can be updated.

    All moves go into one entry, because two hosts may have swapped addresses. A move is postponed while the log still
    assigns its new URL to another member.
    """
    rows = membership.members
    moving = {row.id: moves[row.id].new for row in rows if row.id in moves and moves[row.id].old == row.peer_urls}
    while moving:
        uses = Counter(url for row in rows for url in moving.get(row.id, row.peer_urls))
        free = {member: urls for member, urls in moving.items() if all(uses[url] == 1 for url in urls)}
        if free == moving:
            changed = (evolve(row, peer_urls=free[row.id], given_urls=()) if row.id in free else row for row in rows)
            return evolve(membership, members=tuple(changed))
        moving = free
    return None


def promote(view: LeaderView, member_id: int) -> Membership:
    """Return the membership in which a learner has become a voter."""
    member = view.get(member_id)
    if not member.is_learner:
        raise FailedPrecondition("etcdserver: can only promote a learner member")
    # S1: do not promote a learner until the log records the incarnation of its data directory, because until then it
    # would count in no quorum.
    if not member.incarnation or not view.is_in_sync(member_id):
        raise FailedPrecondition("etcdserver: can only promote a learner member which is in sync with leader")
    _check_started([*view.voters, member])
    return _replaced(view.membership, evolve(member, is_learner=False, becomes_voter=False))


def register_key(view: LeaderView, member_id: int, key: bytes) -> Membership:
    """Return the membership with `key` registered as a member's host key.

    S52: once the member has joined, its key is never replaced.
    """
    check_fingerprint(key)
    member = view.get(member_id)
    if member.incarnation and member.key not in (b"", key):
        raise FailedPrecondition(f"coord: {_names([member])} already has a different host key registered")
    if holders := [one for one in view.membership.members if one.key == key and one is not member]:
        raise FailedPrecondition(
            f"coord: this host key is already registered for {_names(holders)}: each host needs its own key"
        )
    return _replaced(view.membership, evolve(member, key=key))


def require_keys(membership: Membership) -> Membership:
    """Return the membership with registered host keys made mandatory for peer links.

    Raises `FailedPrecondition` if that would lock out a member that has joined but has no key yet.
    """
    if missing := [one for one in membership.members if one.incarnation and not one.key]:
        raise FailedPrecondition(
            f"coord: cannot require registered keys, because the TLS key of {_names(missing)} is not registered yet: a "
            "running member registers its key by itself within seconds; then try again"
        )
    return evolve(membership, requires_keys=True)


def next_voter(view: LeaderView) -> Membership | None:
    """Return the membership after promoting one caught-up learner that was added as a voter, or None if none is."""
    for member in view.membership.members:
        is_close = view.last_index - view.match.get(member.id, 0) <= LEARNER_LAG_ENTRIES_MAX
        if member.becomes_voter and is_close:
            try:
                return promote(view, member.id)
            except ApiError:
                continue
    return None


def publish(membership: Membership, introduced: Mapping[int, Introduced]) -> Membership | None:
    """Return the membership updated with the incarnations, names and client URLs from members' hellos (S1).

    Return None if nothing is new. An incarnation is published only once: a different one under the same member id is
    refused at its hello.
    """
    changed = membership
    for member in membership.members:
        incarnation, name, client_urls = introduced.get(member.id, (0, "", ()))
        if not incarnation or member.incarnation not in (0, incarnation):
            continue
        published = evolve(member, incarnation=incarnation, name=name, client_urls=client_urls)
        if published != member:
            changed = _replaced(changed, published)
    return changed if changed is not membership else None


def readmit(membership: Membership, rejoining: Mapping[int, tuple[int, int]]) -> Membership | None:
    """Return the membership with the new incarnation of one rolled-back member, or None if none is waiting (S1).

    `rejoining` maps each such member to its published incarnation and its new one. The entry with this change is
    committed without that member, which counts in quorums again from then on.
    """
    for member in membership.members:
        former, incarnation = rejoining.get(member.id, (0, 0))
        if former and member.incarnation == former:
            return _replaced(membership, evolve(member, incarnation=incarnation))
    return None


def replace(view: LeaderView, known: Member, empty: Member, new_id: Callable[[], int]) -> Membership | None:
    """Return the membership that admits an empty node found at a member's peer URL, or None if it cannot (S1).

    `known` is the member's row as it was before the node was dialed, and `empty` is the node's description of itself.

    If the member previously had a data directory, one entry removes it and adds the node as a learner with a new id.
    That changes only one voter. The votes and acknowledgements of the old id then bind nobody, and the old data
    directory counts in no quorum if it comes back.
    """
    membership = view.membership
    # S32: ignore the answer if the member has changed since it was dialed, or if the node names none of the member's
    # URLs. A host name may still resolve to another member's host.
    if known not in membership.members or set(known.peer_urls).isdisjoint(empty.peer_urls):
        return None
    if known.incarnation == empty.incarnation:
        return None
    published = evolve(known, name=empty.name, client_urls=empty.client_urls, incarnation=empty.incarnation)
    if not membership.requires_keys:
        # Clear the member's registered TLS key. The empty node may run on a new host, and then registers its own key.
        published = evolve(published, key=b"")
    if not known.incarnation:
        return _replaced(membership, published)
    # Replace the member only if a quorum is reachable without it. An entry that cannot be committed now would stay in
    # the log, and remove the member just when it returns with its original data and completes the quorum.
    heard = sum(voter.id in view.active for voter in view.voters)
    if known.id in view.active or 2 * heard <= len(view.voters):
        return None
    becomes_voter = known.becomes_voter or not known.is_learner
    learner = evolve(published, id=_unused_id(membership, new_id), is_learner=True, becomes_voter=becomes_voter)
    others = tuple(member for member in membership.members if member.id != known.id)
    return evolve(membership, members=(*others, learner), removed=membership.removed | {known.id})


def _unused_id(membership: Membership, new_id: Callable[[], int]) -> int:
    # S1: a member id is never reused, because messages sent under the old id may still be in flight.
    taken = {member.id for member in membership.members} | membership.removed
    while (member_id := new_id()) in taken:
        pass
    return member_id


def _check_started(voters: Sequence[Member], more: int = 0) -> None:
    """Raise `FailedPrecondition` if too few of these voters have ever joined to form a quorum.

    `more` is the number of voters about to be added. As in etcd, a cluster with one voter may always add a second.
    """
    started = sum(bool(voter.incarnation) for voter in voters)
    size = len(voters) + more
    if not (more and started == 1 and size == 2) and started < size // 2 + 1:
        raise _not_enough_started()


def _check_unused(membership: Membership, urls: tuple[str, ...], member_id: int) -> None:
    for member in membership.members:
        if member.id != member_id and set(urls).intersection(member.peer_urls):
            raise FailedPrecondition("etcdserver: Peer URLs already exists")


def _checked_urls(peer_urls: Sequence[Any]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Validate peer URLs, and return them both normalized and as they were given. Raises `InvalidArgument`."""
    try:
        parsed = [parse_url(url) for url in peer_urls[: PEER_URLS_MAX + 1]]
    except ValueError, TypeError, AttributeError:
        parsed = []
    urls = tuple(str(url.plain) for url in parsed)
    if not urls or len(set(urls)) != len(urls) or len(urls) > PEER_URLS_MAX:
        raise InvalidArgument("etcdserver: given member URLs are invalid")
    return urls, tuple(url.given for url in parsed)


def _replaced(membership: Membership, changed: Member) -> Membership:
    members = tuple(changed if member.id == changed.id else member for member in membership.members)
    return evolve(membership, members=members)


def _names(members: Sequence[Member]) -> str:
    return ", ".join(member.name or f"{member.id:x}" for member in members)
