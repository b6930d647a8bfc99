"""Tracks members whose disks were rolled back, and lets them rejoin under a new incarnation (S1).

A rolled-back disk has forgotten what its member acknowledged, and how it voted. The others record what they heard of
each other (`PeerHistory`), and report it in each hello.

A member that is refused for a rollback takes a new incarnation. It does not vote, counts in no quorum and follows no
leader, not even after a restart. The leader then publishes the new incarnation, in an entry that is committed without
the member. So a majority without it holds everything that was committed before, and has no candidate that an older vote
of it could still help. From then on it is a voter like the others.

If every voter answers and yet nobody leads, the others need such a member. Then all count again (S35). That is safe,
because each has heard all the others: see `raft.vote_guard`. docs/internals/disk_rollback.md has the whole protocol.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from attrs import define, evolve, field

from coord.errors import DiskFullError
from coord.node.core.context import Part
from coord.node.storage.directory_writer import DirectoryWriter
from coord.protocol.entries import Member
from coord.protocol.peer.rollback_evidence import EntryId, RollbackEvidence
from coord.store.peer_history import PeerHistory

_LEADERLESS_TIMEOUTS: Final = 2
"""After so many election timeouts, members that can elect a leader by themselves have done so."""


@define(eq=False, repr=False)
class Rejoin(Part):
    """Knows who is rejoining. Called in the node's turns, like Raft. `incarnation` is this member's own."""

    incarnation: int
    writer: DirectoryWriter
    on_new_incarnation: Callable[[], None]
    """Called when this member's disk was rolled back. It then counts in no quorum, and must reconnect."""
    on_blank_changed: Callable[[], None]
    broadcast_hello: Callable[[], None]
    """Passes on to the others what this member has learned."""
    is_published: Callable[[], bool]
    """Returns whether another member has applied this member's incarnation."""
    counts_rolled_back: bool = False
    """True while rolled-back members count all the same (S35)."""
    why: str = ""
    """Why the others refused this member. Empty once it has rejoined."""
    _is_unwritten: bool = False
    """This member was refused for a rollback, but its disk was too full to record that."""
    _readmit: Callable[[int, int, int], None] = field(init=False)
    _stuck_since: float | None = None
    """Since when nobody leads, although every voter answers."""
    _members: Mapping[int, Member] = field(factory=dict)
    """The members at the last call of `on_members_changed`."""

    def __attrs_post_init__(self) -> None:
        self._members = self.machine.members
        self.raft.on_evidence(0, RollbackEvidence(self.env.directory.history.committed))
        if self.is_rejoining:
            self.why = "its disk was rolled back to an older copy before this start"
        self.schedule.second.add(lambda: self.check(self.clock()))

    @property
    def is_rejoining(self) -> bool:
        """True from when this member learns of its rollback until the cluster has published its new incarnation."""
        has_rolled_back = (
            bool(self.env.directory.history.former) and self._incarnation_of(self.member_id) != self.incarnation
        )
        return self._is_unwritten or (has_rolled_back and not self.is_published())

    def start(self, readmit: Callable[[int, int, int], None]) -> None:
        """Begin. `readmit(member, former, incarnation)` has a new incarnation published when this member leads."""
        self._readmit = readmit
        # S33, S34: after a restart, hear the others first. The first start of a data directory has nothing to forget.
        if self.options.boot > 1:
            self.raft.await_peers(round(self.options.peer_timeouts.listen_s / self.options.tick_s))

    # What hellos carry.

    def evidence(self) -> RollbackEvidence:
        """Return what this member reports in a hello."""
        log = self.raft.log
        history = self._history()
        rows = tuple((member, *known) for member, known in sorted(history.acknowledged.items()))
        return RollbackEvidence(
            committed=self.raft.known_committed,
            last=(log.last_term, log.last_index),
            is_rejoining=self.is_rejoining,
            former=history.former,
            acknowledged=rows,
            term=self.raft.term,
            is_voter=self.member_id in self.raft.configuration.all_voters
            and bool(self._incarnation_of(self.member_id)),
            held=(log.term_at(log.committed), log.committed),
        )

    def acknowledged(self) -> dict[int, EntryId]:
        """Return the last committed entry that each member is known to have acknowledged."""
        rows = self._history().acknowledged.items()
        return {member: entry for member, (incarnation, entry) in rows if incarnation == self._incarnation_of(member)}

    def on_evidence(self, member: int, evidence: RollbackEvidence | None) -> None:
        """Record what another member reported in a hello. It is None if that member's release reports nothing."""
        evidence = evidence or RollbackEvidence()
        history = self.env.directory.history
        for about, incarnation, entry in evidence.acknowledged:
            if about != self.member_id and self._incarnation_of(about) == incarnation:
                history = history.with_acknowledged(about, incarnation, entry)
        before = self.raft.known_committed
        self.raft.on_evidence(member, evidence)
        if self.raft.known_committed > before:
            history = evolve(history, committed=self.raft.known_committed)
        self._remember(history)

    def report_unreachable(self, member: int) -> None:
        """Note that a member does not answer. It may be the only one that has what another has forgotten."""
        self.raft.report_unreachable(member)
        if not self.raft.are_all_voters_reachable:
            self._stuck_since = None
            self._count_all(False)

    def on_link_broken(self, member: int) -> None:
        """Note that a link with a member broke. It may have died, and may return with a rolled-back disk."""
        history = self._history()
        if history.acknowledged.get(member) != self.env.directory.history.acknowledged.get(member):
            self._remember(history)
            self.broadcast_hello()

    # Disk rollbacks.

    def on_own_rollback(self, why: str, about: int) -> None:
        """Take a new incarnation, because this member's disk was rolled back. `about` is the refused incarnation."""
        if about != self.incarnation:
            # Several members refuse it at once. If it reacted to each, the others would learn of two incarnations.
            return
        former = self.incarnation
        self.why = why
        try:
            incarnation = self.env.new_id()
            self.env.directory.set_new_incarnation(incarnation)
        except DiskFullError:
            # Until the disk has space, this member counts in no quorum. It is refused again at its next hello.
            self._is_unwritten = True
        else:
            self._is_unwritten = False
            self.incarnation = incarnation
        self.log("node.past.lost", reason=why, former=former, incarnation=self.incarnation)
        self.on_new_incarnation()

    def on_peer_rollback(self, member: int, incarnation: int) -> None:
        """Note that the disk of another member was rolled back. The member was known by this incarnation."""
        history = self.env.directory.history.with_rolled_back(member, incarnation)
        if history is not self.env.directory.history:
            self._remember(history)
            self.on_blank_changed()

    def on_peer_rejoining(self, member: int, incarnation: int) -> None:
        """Note that a member was rolled back, and waits until this new incarnation is published."""
        former = self._incarnation_of(member)
        if former not in (0, incarnation):
            if member != self.member_id:
                self.on_peer_rollback(member, former)
            self._readmit(member, former, incarnation)

    def blank(self) -> frozenset[int]:
        """Return the members that count in no quorum because their disks were rolled back."""
        return frozenset() if self.counts_rolled_back else self._rolled_back()

    def has_majority_without(self, member: int) -> bool:
        """Return whether a majority of the voters is left without this member.

        If not, it is not refused for a rollback: with two members, or after most disks were rolled back at once. It
        would have to count all the same, and a member of 0.2 never does so again by itself.
        """
        voters = self.raft.configuration.all_voters
        return 2 * len((self._rolled_back() | {member}) & voters) < len(voters)

    def check(self, now: float) -> None:
        """Let all members count if nobody leads for long, although every voter answers (S35). Call it each second."""
        if self.raft.leader_id or not self.raft.are_all_voters_reachable or not self._rolled_back():
            self._stuck_since = None
        elif self._stuck_since is None:
            self._stuck_since = now
        elif now - self._stuck_since >= _LEADERLESS_TIMEOUTS * self.options.election_s:
            self._count_all(True)
        if self.counts_rolled_back and self.is_rejoining:
            # This member may have the longest log, and then has to publish itself.
            self.on_peer_rejoining(self.member_id, self.incarnation)

    def on_members_changed(self) -> None:
        """Forget what was known of data directories that no longer belong to the members."""
        before, self._members = self._members, self.machine.members
        history = self.env.directory.history
        for member, row in self._members.items():
            if member in before and before[member].incarnation not in (0, row.incarnation):
                self.raft.forget(member)
                if member != self.member_id and row.incarnation:
                    # The same copy may be restored again. It must not be taken for another member's directory.
                    history = history.with_rolled_back(member, before[member].incarnation)
        self._remember(history)
        if not self._rolled_back():
            self.counts_rolled_back = False
        if self.why and not self.is_rejoining:
            self.log("node.past.regained", incarnation=self.incarnation)
            self.why = ""

    def _rolled_back(self) -> frozenset[int]:
        """Return the members whose disks were rolled back, and whose new incarnations are not published yet."""
        gone = {
            member
            for member, incarnations in self.env.directory.history.rolled_back.items()
            if self._incarnation_of(member) in incarnations
        }
        return frozenset(gone | {self.member_id} if self.is_rejoining else gone)

    def _count_all(self, counts_rolled_back: bool) -> None:
        if counts_rolled_back != self.counts_rolled_back:
            self.counts_rolled_back = counts_rolled_back
            if counts_rolled_back:
                self.log("node.past.needed", members=sorted(self._rolled_back()))
            self.on_blank_changed()

    def _history(self) -> PeerHistory:
        """Return what the disk remembers, and what this member has learned since as a leader."""
        history = self.env.directory.history
        for member, entry in self.raft.acknowledged().items():
            if incarnation := self._incarnation_of(member):
                history = history.with_acknowledged(member, incarnation, entry)
        return history

    def _incarnation_of(self, member: int) -> int:
        row = self.machine.members.get(member)
        return row.incarnation if row is not None else 0

    def _remember(self, history: PeerHistory) -> None:
        self.env.directory.history = history
        self.writer.write()
