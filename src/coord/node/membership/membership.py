"""Derives Raft's configuration from the replicated membership, and lets the leader propose changes to it.

Configurations change one at a time, and only after the leader has applied an entry of its own term (S12). That
guarantees that no change from an earlier leader is still waiting to be applied.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from attrs import define, evolve, field

from coord.errors import ApiError, InvalidArgument, OutcomeUnknown, ResourceExhausted
from coord.limits import MEMBER_CHANGES_PENDING_MAX
from coord.mvcc.apply_result import ApplyResult
from coord.mvcc.machine import StateMachine
from coord.node.core.context import Part
from coord.node.core.listing import Listing
from coord.node.election import Election
from coord.node.membership import conf_change
from coord.node.membership.conf_change import Introduced, LeaderView, Move
from coord.protocol.entries import Member, Membership, encode_members
from coord.protocol.ops import Method
from coord.protocol.requests import check_request
from coord.raft.types import Configuration
from coord.types import Role

type Done = Callable[[Any], None]
"""A callback that receives the result of a membership change, as coord.cddl defines it, or the `ApiError` that refused
it."""

_POLLS_PER_ELECTION_TIMEOUT = 10


@define
class StuckFollowers:
    """Finds the followers that answer heartbeats but take no entries, as with a hung or full disk (S43).

    A follower is stuck if it lacks committed entries, and has acknowledged none for `timeout_s`.
    """

    timeout_s: float
    _since: dict[tuple[int, int], float] = field(factory=dict)
    """By `(member, match index)`: when that follower was first seen at that index while it lacked committed entries."""

    def sample(self, match: Mapping[int, int], committed: int, now: float) -> None:
        """Record which followers are behind the commit index, and since when each has been at its match index."""
        self._since = {one: self._since.get(one, now) for one in match.items() if one[1] < committed}

    def find(self, match: Mapping[int, int], now: float) -> frozenset[int]:
        """Return the ids of the followers that are behind and have made no progress for `timeout_s`."""
        return frozenset(one[0] for one in match.items() if now - self._since.get(one, now) >= self.timeout_s)


def configuration_of(machine: StateMachine, initial: Configuration | None, member_id: int) -> Configuration:
    """Return the Raft configuration that follows from the applied membership.

    `initial` is the configuration from the flags, which is used until the entry that creates the cluster is applied. It
    is None for a member that joins an existing cluster (S1). Such a member knows no voters yet, and is blank, which
    means that its vote does not count.
    """
    if not machine.cluster_id:
        return initial or Configuration(blank=frozenset((member_id,)))
    membership = machine.membership
    voters = frozenset(member.id for member in conf_change.voters_of(membership))
    blank = frozenset(member.id for member in membership.members if not member.incarnation)
    return Configuration(
        voters=voters,
        learners=frozenset(member.id for member in membership.members if member.is_learner),
        outgoing=membership.outgoing,
        # A sole voter is never treated as blank (unable to vote), because it needs no other member's vote. Member rows
        # that were written before incarnations existed have none, and rely on this.
        blank=blank - voters if len(voters) == 1 and not membership.outgoing else blank,
    )


def is_member(machine: StateMachine, member_id: int, incarnation: int, *, has_rolled_back: bool) -> bool:
    """Return whether this data directory, known by its incarnation, is the member or may become it.

    False once the cluster has removed the member, or has published another data directory under its id.
    """
    if not machine.cluster_id:
        return True
    row = machine.members.get(member_id)
    if row is None:
        return member_id not in machine.removed
    # S1: a rolled-back member may have rejoined before, and have forgotten the incarnation that it took then. So a
    # mismatch proves nothing, and the other members decide whether it is still the member.
    return has_rolled_back or row.incarnation in (0, incarnation)


@define
class _Pending:
    """A membership change that was proposed but not yet applied.

    When it is applied, `done` is called with `answer()`. `done` is None for changes that no client requested.
    """

    term: int
    index: int
    leaving: frozenset[int]
    done: Done | None
    answer: Callable[[], Any]


@define(eq=False, repr=False)
class MembershipManager(Part):
    """Proposes membership changes, one at a time, while this member leads. It is used only from the node's loop.

    `own` is this member's incarnation, name and client URLs. `new_id` returns a random id from 1 to 2⁶³−1.
    """

    election: Election
    own: Introduced
    new_id: Callable[[], int]
    election_s: float
    auto_rejoin: bool = False
    listing: Listing = field(factory=Listing)
    _introduced: dict[int, Introduced] = field(init=False)
    _known: dict[int, Member] = field(init=False)
    _stuck: StuckFollowers = field(init=False)
    _rejoining: dict[int, tuple[int, int]] = field(factory=dict)
    """For each member whose disk was rolled back: the incarnation that the log has for it, and the new one that it has
    taken."""
    _empty: dict[int, tuple[Member, Member]] = field(factory=dict)
    """By member: the empty node that was found at its peer URL, as reported to `on_empty`, until this leader has
    handled it."""
    _keyless: dict[int, tuple[Member, bytes]] = field(factory=dict)
    """By member without a registered key: the key that answered at its peer URL, as reported to `on_keyless`, until
    this leader has handled it."""
    _moved: dict[int, Move] = field(factory=dict)
    """The members found at new addresses, as reported to `on_moved`, until this leader has handled them."""
    _queue: deque[tuple[int, list[Any], Done]] = field(factory=deque)
    _pending: _Pending | None = None
    _is_dirty: bool = True
    """True if the leader may have a change to propose by itself, such as publishing or promoting a member."""
    _next_poll_at: float | None = None
    """When to check again whether a learner that was added as a voter has caught up and can be promoted."""

    def __attrs_post_init__(self) -> None:
        self._introduced = {self.member_id: self.own}
        self._known = self.machine.members
        self._stuck = StuckFollowers(self.election_s)
        self.schedule.second.add(lambda: self._stuck.sample(self._match(), self.raft.log.committed, self.clock()))

    @property
    def is_idle(self) -> bool:
        """True if no change is under way."""
        return not self._queue and self._pending is None and self._next_poll_at is None

    def introduced(self, member: int, incarnation: int, name: str, client_urls: tuple[str, ...]) -> None:
        """Record a member's incarnation, name and client URLs from its hello, for the leader to put in the log (S1)."""
        introduced = (incarnation, name, client_urls)
        if self._introduced.get(member) != introduced:
            self._introduced[member] = introduced
            self._is_dirty = True
            self.wake()

    def set_incarnation(self, incarnation: int) -> None:
        """Switch to a new incarnation (id of this member's data directory), taken after a disk rollback (S1)."""
        _, name, client_urls = self.own
        self.own = self._introduced[self.member_id] = (incarnation, name, client_urls)

    def on_rejoining(self, member: int, former: int, incarnation: int) -> None:
        """Note that a rolled-back member has taken a new incarnation, for the leader to put in the log (S1)."""
        if self._rejoining.get(member) != (former, incarnation):
            self._rejoining[member] = former, incarnation
            self._is_dirty = True
            self.wake()

    def on_empty(self, known: Member, empty: Member) -> None:
        """Note that an empty node with `--auto-rejoin` answers at a member's peer URL. This is called at every dial.

        A member that has joined before is replaced only if this leader also runs with `--auto-rejoin`.
        """
        if self.raft.role is Role.LEADER and (self.auto_rejoin or not known.incarnation):
            self._empty[known.id] = known, empty
            self._is_dirty = True
            self.wake()

    def on_moved(self, moves: dict[int, Move]) -> None:
        """Note the new addresses at which this leader reaches moved members, so that it puts them into the log."""
        self._moved = moves
        self._is_dirty = True
        self.wake()

    def on_keyless(self, known: Member, key: bytes) -> None:
        """Note the key that answered at the peer URL of a member with no registered key, for the leader to register.

        Such members come from `member add` or from a restore.
        """
        if self.raft.role is Role.LEADER:
            self._keyless[known.id] = known, key
            self._is_dirty = True
            self.wake()

    def founders(self, members: Sequence[Member]) -> list[Member]:
        """Return the initial members of a new cluster, with incarnations for those that have already said hello (S1).

        `members` are the members that the flags name.
        """
        membership = Membership(tuple(members))
        return list((conf_change.publish(membership, self._introduced) or membership).members)

    def change(self, method: int, arguments: list[Any], done: Done) -> None:
        """Queue a request to change the membership or to move the leader.

        `done` gets the result once the change is applied, or an `ApiError`. After `NotLeader`, another member should be
        asked.
        """
        if len(self._queue) >= MEMBER_CHANGES_PENDING_MAX:
            done(ResourceExhausted("etcdserver: too many requests"))
            return
        try:
            check_request(method, arguments)
        except ApiError as error:
            done(error)
            return
        self._queue.append((method, arguments, done))
        self.wake()

    def is_leaving(self, member: int) -> bool:
        """Return whether a member was removed, or will be by a change that this leader has proposed."""
        pending = self._pending
        return member in self.machine.removed or (pending is not None and member in pending.leaving)

    def on_applied(self, applied: ApplyResult) -> None:
        """Answer the request that waits for this entry. Call it after each entry that changed members."""
        pending = self._pending
        if pending is not None and applied.index == pending.index and self.machine.applied_term == pending.term:
            self._pending = None
            if pending.done is not None:
                pending.done(pending.answer())
        self._is_dirty = True

    def turn(self) -> bool:
        """Log applied membership changes, and if this member leads, propose the next change."""
        if self.machine.members is not self._known:
            self._log_changes()
        self._expire()
        raft = self.raft
        if raft.role is not Role.LEADER:
            if self._empty or self._moved or self._keyless:
                self._empty = {}
                self._moved = {}
                self._keyless = {}
            while self._queue:
                self._queue.popleft()[2](conf_change.NotLeader())
            return False
        if self._has_work() and self._pending is None and not self.election.is_awaiting_transfer and self._is_ready():
            self._step()
        return False

    def _has_work(self) -> bool:
        poll_at = self._next_poll_at
        return bool(self._queue) or self._is_dirty or (poll_at is not None and self.clock() >= poll_at)

    def _is_ready(self) -> bool:
        # S12: wait until an entry of this leader's own term is applied, which proves that no change from an earlier
        # leader is still unapplied.
        return bool(self.machine.cluster_id) and self.machine.applied_term == self.raft.term

    def _step(self) -> None:
        """Propose the next membership change, if there is one.

        Client requests wait until any joint configuration has been left, and members' incarnations and new addresses
        are published.
        """
        membership, moves, self._moved = self.machine.membership, self._moved, {}
        if membership.outgoing:
            self._propose(conf_change.leave_joint(membership))
        elif (published := conf_change.publish(membership, self._introduced)) is not None:
            self._propose(published)
        elif (readmitted := conf_change.readmit(membership, self._rejoining)) is not None:
            self._propose(readmitted)
        elif (moved := conf_change.move(membership, moves)) is not None:
            self._propose(moved)
        elif self._queue:
            self._serve(membership)
        elif self._keyless:
            self._register(membership, *self._keyless.popitem()[1])
        elif self._empty:
            self._replace(membership, *self._empty.popitem()[1])
        elif (promoted := conf_change.next_voter(self._view(membership))) is not None:
            self._propose(promoted)
        else:
            self._is_dirty = False
            is_waiting = any(member.becomes_voter for member in membership.members)
            self._next_poll_at = self.clock() + self.election_s / _POLLS_PER_ELECTION_TIMEOUT if is_waiting else None

    def _register(self, membership: Membership, known: Member, key: bytes) -> None:
        # S32: register the TLS key that answered at the member's URL only if the member's record is unchanged since it
        # was dialed. In the meantime it may have got a key from a join token, or another peer URL.
        if known in membership.members:
            try:
                self._propose(conf_change.register_key(self._view(membership), known.id, key))
            except ApiError as error:
                self.log("cluster.member.refused", change="member_key", reason=error.text)
        self.wake()

    def _replace(self, membership: Membership, known: Member, empty: Member) -> None:
        changed = conf_change.replace(self._view(membership), known, empty, self.new_id)
        if changed is not None and self._propose(changed) and known.incarnation:
            self.log("cluster.member.emptied", member=known.id, name=known.name)
        self.wake()

    def _serve(self, membership: Membership) -> None:
        method, arguments, done = self._queue[0]
        try:
            if method == Method.MOVE_LEADER:
                self._queue.popleft()
                self._move_leader(self._view(membership), arguments[0], done)
                return
            changed, answer = self._changed(self._view(membership), method, arguments)
        except ApiError as error:
            self._refuse(method, error, done)
            return
        if method == Method.MEMBER_REMOVE and self.member_id in arguments[0]:
            self._queue.popleft()
            self._transfer_before_removal(changed, done)
        elif self._propose(changed, done, answer):
            self._queue.popleft()

    def _changed(self, view: LeaderView, method: int, arguments: list[Any]) -> tuple[Membership, Callable[[], Any]]:
        """Return the membership after a requested change, and a function that builds the client's response.

        That function is called once the change is applied.
        """
        if method == Method.MEMBER_ADD:
            peer_urls, is_learner, *_ = *arguments, False
            changed, member = conf_change.add(view, peer_urls, is_learner, self.new_id)
            return changed, lambda: [self.listing.to_wire(member), self._members()]
        if method == Method.MEMBER_REMOVE:
            ids = arguments[0]
            if not ids or not all(type(item) is int for item in ids):
                raise InvalidArgument("coord: member-remove requires a list of one or more member ids")
            return conf_change.remove(view, ids), self._members
        if method == Method.MEMBER_UPDATE:
            member_id, peer_urls, *_ = arguments
            return conf_change.update(view, member_id, peer_urls), self._members
        if method == Method.MEMBER_KEY:
            return conf_change.register_key(view, *arguments), lambda: None
        if method == Method.REQUIRE_KEYS:
            return conf_change.require_keys(view.membership), lambda: None
        return conf_change.promote(view, arguments[0]), self._members

    def _move_leader(self, view: LeaderView, to: int, done: Done) -> None:
        if to == self.member_id:
            self.raft.pin()
            done(to)
            return
        if to and all(voter.id != to for voter in view.voters):
            raise conf_change.bad_transferee()
        if to in view.stuck:
            # Refuse to transfer to a member that accepts no entries, because each attempt would pause all writes for an
            # election timeout.
            raise conf_change.bad_transferee(conf_change.describe_stuck([view.get(to)]))

        def ended(leader_id: int) -> None:
            is_there = leader_id and to in (0, leader_id)
            done(leader_id if is_there else conf_change.transfer_failed(leader_id))

        if not self.election.transfer(to, ended, pins=True):
            raise conf_change.bad_transferee()

    def _transfer_before_removal(self, changed: Membership, done: Done) -> None:
        """Handle a request to remove this leader by first transferring leadership to a voter that remains.

        The new leader then performs the removal. A leader that removed itself would leave the others without a leader
        until they notice.
        """
        heard = self._view(changed)
        staying = [voter.id for voter in heard.voters if voter.id in heard.active]
        failed = conf_change.unhealthy("the leader cannot be removed, because no other voter can take over leadership")

        def ended(leader_id: int) -> None:
            done(conf_change.NotLeader() if leader_id else failed)

        to = max(staying, key=lambda voter: heard.match.get(voter, 0), default=0)
        if not to or not self.election.transfer(to, ended):
            self._refuse(Method.MEMBER_REMOVE, failed, done)

    def _expire(self) -> None:
        """Fail the pending change with `OutcomeUnknown` if its log entry can no longer be applied here."""
        pending = self._pending
        machine = self.machine
        if pending is not None and (machine.applied_index >= pending.index or machine.applied_term > pending.term):
            # S13: the change's entry was overwritten by another leader, or skipped by a snapshot.
            self._pending = None
            self._is_dirty = True
            if pending.done is not None:
                pending.done(OutcomeUnknown("etcdserver: leader changed: the change may still take effect"))

    def _propose(self, membership: Membership, done: Done | None = None, answer: Callable[[], Any] = list) -> bool:
        proposal = self.raft.propose_configuration(encode_members(membership.at_version(self.machine.version)))
        if proposal is None:
            self._is_dirty = True
            return False
        self._pending = _Pending(*proposal, membership.removed, done, answer)
        return True

    def _refuse(self, method: int, error: ApiError, done: Done) -> None:
        self.log("cluster.member.refused", change=Method(method).name.lower(), reason=error.text)
        if self._queue and self._queue[0][2] is done:
            self._queue.popleft()
        done(error)

    def _match(self) -> dict[int, int]:
        """Return the Raft match index of each follower that this leader has heard from recently."""
        return {member: match for member, (match, is_active, _) in self.raft.progress().items() if is_active}

    def _view(self, membership: Membership) -> LeaderView:
        match = self._match()
        active = frozenset((self.member_id, *match))
        stuck = self._stuck.find(match, self.clock())
        return LeaderView(membership, active, match, self.raft.log.last_index, stuck)

    def _members(self) -> list[Any]:
        members = sorted(self.machine.members.items())
        return [self.listing.to_wire(member) for member_id, member in members if member_id not in self.machine.removed]

    def _log_changes(self) -> None:
        """Log how the members changed."""
        before = self._known
        now = self.machine.members
        self._known = now
        self._is_dirty = True
        for member_id in sorted(before.keys() - now.keys()):
            self._introduced.pop(member_id, None)
            self.log("cluster.member.removed", member=member_id, name=before[member_id].name)
        for member_id, member in sorted(now.items()):
            old = before.get(member_id)
            if old is None:
                self.log(
                    "cluster.member.added",
                    member=member_id,
                    name=member.name,
                    peer_urls=list(member.peer_urls),
                    learner=member.is_learner,
                )
                old = evolve(member, incarnation=0)
            if old.is_learner and not member.is_learner:
                self.log("cluster.member.promoted", member=member_id, name=member.name)
            if old.peer_urls != member.peer_urls:
                self.log("cluster.member.updated", member=member_id, peer_urls=list(member.peer_urls))
            if old != evolve(old, incarnation=member.incarnation, name=member.name, client_urls=member.client_urls):
                self.log(
                    "cluster.member.published",
                    member=member_id,
                    name=member.name,
                    incarnation=member.incarnation,
                    client_urls=list(member.client_urls),
                )
