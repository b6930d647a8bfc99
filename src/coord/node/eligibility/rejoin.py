"""Tracks members whose disks were rolled back, and lets them rejoin under a new incarnation (S1).

A rolled-back disk has forgotten which entries its member acknowledged, and how it voted. To detect this, members record
what they have heard from each other (`PeerHistory`), and report it in each hello.

A member that is refused because of a rollback takes a new incarnation. It then does not vote, counts in no quorum and
follows no leader, not even after a restart. The leader publishes the new incarnation in an entry that is committed
without the member. This proves that a majority without the member holds everything committed earlier, and that no
candidate remains whom one of its forgotten votes could still elect. From then on it is an ordinary voter again.

If every voter is reachable and there is still no leader, the others cannot elect one without the rolled-back member. In
that case all members count again (S35). That is safe because each member has heard from all the others: see
`raft.vote_guard`. docs/internals/disk_rollback.md has the whole protocol.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from attrs import define, evolve, field

from coord.errors import DiskFullError
from coord.node.core.context import Part
from coord.node.storage.directory_writer import DirectoryWriter
from coord.protocol.entries import Member
from coord.protocol.peer.hello import Welcome
from coord.protocol.peer.rollback_evidence import EntryId, RollbackEvidence
from coord.store.peer_history import PeerHistory

_LEADERLESS_TIMEOUTS: Final = 2
"""How many election timeouts to wait without a leader before rolled-back members may vote again. If the intact members
could elect a leader on their own, they would have done so by then."""


@define(eq=False, repr=False)
class Rejoin(Part):
    """Tracks which members, including this one, are rejoining after their disks were rolled back.

    Like Raft, it is called from the node's turns. `incarnation` is this member's own incarnation.
    """

    incarnation: int
    writer: DirectoryWriter
    on_new_incarnation: Callable[[], None]
    """Called when this member's disk was rolled back. It then counts in no quorum, and must reconnect."""
    on_blank_changed: Callable[[], None]
    broadcast_hello: Callable[[], None]
    """Sends the other members a new hello, which passes on what this member knows about acknowledged entries."""
    is_published: Callable[[], bool]
    """Returns whether another member has reported applying the log entry that publishes this member's incarnation."""
    counts_rolled_back: bool = False
    """True while members with rolled-back disks count in quorums anyway, because no leader can be elected without them
    (S35)."""
    why: str = ""
    """The reason why the other members refused this member as rolled back. It is empty once the member has rejoined."""
    _is_unwritten: bool = False
    """True if this member was refused because of a rollback, but its disk was too full to record a new incarnation."""
    _readmit: Callable[[int, int, int], None] = field(init=False)
    _stuck_since: float | None = None
    """The time since which there has been no leader although every voter is reachable, or None."""
    _members: Mapping[int, Member] = field(factory=dict)
    """The members at the last call of `on_members_changed`."""
    _told_voters: tuple[int, frozenset[int]] = (0, frozenset())
    """The highest commit index that another member has reported in a welcome, and the voters that it listed."""

    def __attrs_post_init__(self) -> None:
        self._members = self.machine.members
        self.raft.on_evidence(0, RollbackEvidence(self.env.directory.history.committed))
        if self.is_rejoining:
            self.why = "its disk was rolled back to an older copy before this process started"
        self.schedule.second.add(lambda: self.check(self.clock()))

    @property
    def is_rejoining(self) -> bool:
        """True from when this member learns of its rollback until the cluster has published its new incarnation."""
        has_rolled_back = (
            bool(self.env.directory.history.former) and self._incarnation_of(self.member_id) != self.incarnation
        )
        return self._is_unwritten or (has_rolled_back and not self.is_published())

    def start(self, readmit: Callable[[int, int, int], None]) -> None:
        """Start operating, with the callback that gets a rejoining member readmitted.

        `readmit(member, former, incarnation)` proposes the member's new incarnation if this member is the leader.
        """
        self._readmit = readmit
        # S33, S34: after a restart, wait to hear from the other members first, because they may reveal that this disk
        # was rolled back. On its first start, a data directory has no past that it could have lost.
        if self.options.boot > 1:
            self.raft.await_peers(round(self.options.peer_timeouts.listen_s / self.options.tick_s))

    # The evidence of rollbacks that members exchange in their hellos.

    def evidence(self) -> RollbackEvidence:
        """Return the evidence that this member puts in its hellos, from which members detect rolled-back disks."""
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
        """Record the evidence about committed and acknowledged entries that another member sent in a hello.

        `evidence` is None if that member's release sends none.
        """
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

    def on_welcome(self, welcome: Welcome) -> None:
        """Note which voters another member knows, because this member's disk may be from before they changed."""
        if welcome.evidence is not None and (index := welcome.evidence.held[1]) >= self._told_voters[0]:
            self._told_voters = index, frozenset(one.id for one in welcome.members if not one.is_learner)

    def report_unreachable(self, member: int) -> None:
        """Note that a member is unreachable, and stop counting rolled-back members in quorums.

        The unreachable member may be the only one that still has entries which a rolled-back member has lost.
        """
        self.raft.report_unreachable(member)
        if not self._are_all_voters_reachable():
            self._stuck_since = None
            self._count_all(counts_rolled_back=False)

    def on_link_broken(self, member: int) -> None:
        """Persist and broadcast what a member has acknowledged, because the link to that member just broke.

        The member may have died, and may come back with a rolled-back disk.
        """
        history = self._history()
        if history.acknowledged.get(member) != self.env.directory.history.acknowledged.get(member):
            self._remember(history)
            self.broadcast_hello()

    # The methods below react when this member's disk, or another member's, is found to be rolled back.

    def on_own_rollback(self, why: str, about: int) -> None:
        """Take a new incarnation, because this member's disk was rolled back. `about` is the refused incarnation."""
        if about != self.incarnation:
            # Ignore refusals of an incarnation that was already replaced. Several members refuse at the same time, and
            # taking a new incarnation for each refusal would announce more than one to the cluster.
            return
        former = self.incarnation
        self.why = why
        try:
            incarnation = self.env.new_id()
            self.env.directory.set_new_incarnation(incarnation)
        except DiskFullError:
            # The new incarnation could not be saved. Until the disk has space, this member counts in no quorum. Its
            # next hello is refused again, which retries this.
            self._is_unwritten = True
        else:
            self._is_unwritten = False
            self.incarnation = incarnation
        self.log("node.past.lost", reason=why, former=former, incarnation=self.incarnation)
        self.on_new_incarnation()

    def on_peer_rollback(self, member: int, incarnation: int) -> None:
        """Record that another member's disk was rolled back. `incarnation` is the one that the member had before."""
        history = self.env.directory.history.with_rolled_back(member, incarnation)
        if history is not self.env.directory.history:
            self._remember(history)
            self.on_blank_changed()

    def on_peer_rejoining(self, member: int, incarnation: int) -> None:
        """Note that a rolled-back member has taken this new incarnation, and is waiting for it to be published."""
        former = self._incarnation_of(member)
        if former not in (0, incarnation):
            if member != self.member_id:
                self.on_peer_rollback(member, former)
            self._readmit(member, former, incarnation)

    def blank(self) -> frozenset[int]:
        """Return the members that count in no quorum because their disks were rolled back."""
        return frozenset() if self.counts_rolled_back else self._rolled_back()

    def has_majority_without(self, member: int) -> bool:
        """Return whether the voters with intact disks, not counting `member`, still form a majority.

        If they do not, `member` is not refused for a rollback. This happens in a cluster of two, or after most disks
        were rolled back at once. The member would have to count in quorums anyway.
        """
        voters = self.raft.configuration.all_voters
        return 2 * len((self._rolled_back() | {member}) & voters) < len(voters)

    def check(self, now: float) -> None:
        """Let rolled-back members count in quorums if every voter is reachable and yet no leader is elected (S35).

        Call this every second.
        """
        if self.raft.leader_id or not self._are_all_voters_reachable() or not self._rolled_back():
            self._stuck_since = None
        elif self._stuck_since is None:
            self._stuck_since = now
        elif now - self._stuck_since >= _LEADERLESS_TIMEOUTS * self.options.election_s:
            self._count_all(counts_rolled_back=True)
        if self.counts_rolled_back and self.is_rejoining:
            # This member may have the longest log and win the election, in which case it must publish its own new
            # incarnation.
            self.on_peer_rejoining(self.member_id, self.incarnation)

    def on_members_changed(self) -> None:
        """Handle a membership change: forget what Raft knew about members whose incarnation has been replaced."""
        before, self._members = self._members, self.machine.members
        history = self.env.directory.history
        for member, row in self._members.items():
            if member in before and before[member].incarnation not in (0, row.incarnation):
                self.raft.forget(member)
                if member != self.member_id and row.incarnation:
                    # Remember the old incarnation as rolled back. The same disk copy may be restored again, and must
                    # then be recognized as a rollback rather than as a foreign data directory.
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

    def _are_all_voters_reachable(self) -> bool:
        """Return whether every other voter has answered a handshake, and has not become unreachable since.

        A rolled-back disk may list a voter that was removed later, and will never answer. A rejoining member follows no
        leader that could tell it so. So the voters of a member that has committed more are enough too (S35).
        """
        index, told = self._told_voters
        heard = self.raft.reachable | {self.member_id}
        is_newer = self.is_rejoining and index > self.raft.log.committed
        return self.raft.configuration.all_voters <= heard or (is_newer and told <= heard)

    def _count_all(self, counts_rolled_back: bool) -> None:
        if counts_rolled_back != self.counts_rolled_back:
            self.counts_rolled_back = counts_rolled_back
            if counts_rolled_back:
                self.log("node.past.needed", members=sorted(self._rolled_back()))
            self.on_blank_changed()

    def _history(self) -> PeerHistory:
        """Return the stored evidence for detecting disk rollbacks, brought up to date.

        For each other member, this adds the highest committed log entry that it has acknowledged to this member as
        leader.
        """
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
