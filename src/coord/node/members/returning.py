"""Finds a member whose disk went back in time, and lets it come back (S1).

A disk that was put back to an older copy has forgotten what its member acknowledged, and how it voted. The others
remember what they heard of each other (`store.past`), and tell it at each hello.

A member that is told so goes on under a new incarnation. It does not vote, counts in no quorum and follows no leader,
not even after a restart. The leader then publishes the new incarnation, in an entry that is committed without the
member. So a majority without it holds everything that was committed before, and has no candidate that an older vote of
it could still help. From then on it is a voter like the others.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from attrs import define, evolve, field

from coord.errors import DiskFullError
from coord.mvcc.machine import StateMachine
from coord.node.ports import Log, PastKeeper
from coord.protocol.entries import Member
from coord.protocol.knowledge import Knowledge
from coord.raft.core import Raft
from coord.store.past import Past


@define(eq=False)
class Returning:
    """Follows who went back in time. Called in the node's turns, like Raft. `incarnation` is this member's own."""

    member_id: int
    incarnation: int
    raft: Raft
    machine: StateMachine
    memory: PastKeeper
    log: Log
    new_incarnation: Callable[[], int]
    on_gone_back: Callable[[], None]
    """Called when this member's disk went back in time. It then counts in no quorum, and its links must begin anew."""
    on_others: Callable[[], None]
    """Called when another member no longer counts in any quorum."""
    pass_on: Callable[[], None]
    """Called when the others should be told what this member has learned."""
    is_published: Callable[[], bool]
    """Tells whether another member has applied this member's incarnation."""
    why: str = ""
    """What the others said of this member's past. Empty once it has come back."""
    _is_unwritten: bool = False
    """This member was told that it went back in time, but its disk was too full to record that."""
    _members: Mapping[int, Member] = field(factory=dict)
    """The members at the last call of `follow_members`."""

    def __attrs_post_init__(self) -> None:
        self._members = self.machine.members
        self.raft.told(0, self.memory.past.committed, (0, 0))
        if self.is_away:
            self.why = "its disk was put back to an older copy before this start"

    @property
    def is_away(self) -> bool:
        """True from when this member is told of its past until the cluster has published its new incarnation."""
        has_gone_back = bool(self.memory.past.former) and self._incarnation_of(self.member_id) != self.incarnation
        return self._is_unwritten or (has_gone_back and not self.is_published())

    # What is told and heard at a hello.

    def knowledge(self) -> Knowledge:
        """Return what a hello tells the others."""
        log = self.raft.log
        past = self._past()
        rows = tuple((member, *known) for member, known in sorted(past.acknowledged.items()))
        last = log.last_term, log.last_index
        return Knowledge(self.raft.committed_place, last, self.is_away, past.former, rows)

    def log_check(self) -> Callable[[int, int], bool]:
        """Return a check whether a member's log may end at an index: not below what it is known now to have had."""
        rows = self._past().acknowledged.items()
        least = {member: index for member, (incarnation, index) in rows if incarnation == self._incarnation_of(member)}
        return lambda member, last_index: last_index >= least.get(member, 0)

    def heard(self, member: int, knowledge: Knowledge | None) -> None:
        """Take what another member said at a hello. It is None if that member's release says nothing."""
        if knowledge is None:
            self.raft.out_of_reach(member)
            return
        past = self.memory.past
        for about, incarnation, index in knowledge.acknowledged:
            if about != self.member_id and self._incarnation_of(about) == incarnation:
                past = past.with_acknowledged(about, incarnation, index)
        before = self.raft.committed_place
        self.raft.told(member, knowledge.committed, knowledge.last)
        if self.raft.committed_place > before:
            past = evolve(past, committed=self.raft.committed_place)
        self._remember(past)

    def parted(self, member: int) -> None:
        """Learn that a link with a member broke. It may have died, and may come back with an older disk."""
        past = self._past()
        if past.acknowledged.get(member) != self.memory.past.acknowledged.get(member):
            self._remember(past)
            self.pass_on()

    # Who went back in time.

    def gone_back(self, why: str, about: int) -> None:
        """Learn that this member's own disk went back in time. `about` is the incarnation under which it did."""
        if about != self.incarnation:
            # Several members say so at once, but this one begins anew once. Otherwise the others would learn of two
            # incarnations.
            return
        former, self.why = self.incarnation, why
        try:
            incarnation = self.new_incarnation()
            self.memory.begin_anew(incarnation)
        except DiskFullError:
            # Until the disk has room, this member counts in no quorum. It is told again at its next hello.
            self._is_unwritten = True
        else:
            self._is_unwritten, self.incarnation = False, incarnation
        self.log("node.past.lost", reason=why, former=former, incarnation=self.incarnation)
        self.on_gone_back()

    def other_gone_back(self, member: int, incarnation: int) -> None:
        """Learn that the disk of another member went back in time. The member was known by this incarnation."""
        past = self.memory.past.with_gone_back(member, incarnation)
        if past is not self.memory.past:
            self._remember(past)
            self.on_others()

    def blank(self) -> frozenset[int]:
        """Return the members that count in no quorum because their disks went back in time."""
        gone = {
            member
            for member, incarnations in self.memory.past.gone_back.items()
            if self._incarnation_of(member) in incarnations
        }
        return frozenset(gone | {self.member_id} if self.is_away else gone)

    def can_do_without(self, member: int) -> bool:
        """Tell whether a majority of the voters is left without this member.

        If not, the cluster could never let it in again: with two members, or after most disks were put back at once.
        Then it still counts, and all are bound by what others know to be committed.
        """
        voters = self.raft.configuration.all_voters
        return 2 * len((self.blank() | {member}) & voters) < len(voters)

    def follow_members(self) -> None:
        """Forget what was known of data directories that no longer belong to the members."""
        before, self._members = self._members, self.machine.members
        for member, row in self._members.items():
            if member in before and before[member].incarnation not in (0, row.incarnation):
                self.raft.forget(member)
        if self.why and not self.is_away:
            self.log("node.past.regained", incarnation=self.incarnation)
            self.why = ""

    def _past(self) -> Past:
        """Return what the disk remembers, and what this member has learned since as a leader."""
        past = self.memory.past
        for member, index in self.raft.acknowledged().items():
            if incarnation := self._incarnation_of(member):
                past = past.with_acknowledged(member, incarnation, index)
        return past

    def _incarnation_of(self, member: int) -> int:
        row = self.machine.members.get(member)
        return row.incarnation if row is not None else 0

    def _remember(self, past: Past) -> None:
        try:
            self.memory.remember_past(past)
        except DiskFullError as error:
            # S16: a full disk does not end the node. This is written with the next thing that is learned.
            self.log("node.past.unwritten", error=error)
