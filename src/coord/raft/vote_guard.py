"""Restricts a member's votes by what its peers know, because its own disk may have been rolled back (S1, S33).

A rolled-back member has forgotten entries that it acknowledged, votes that it gave, and terms that it entered. By
Raft's rules alone it could confirm a leader that was replaced, or elect one that lacks the same entries. It cannot tell
a restart from a rollback. So after each restart it first asks the other voters for their state, and their answers
restrict whom it may vote for.

This does not hinder elections when all disks are intact, since a member that lacks a committed entry cannot win anyway.
"""

from __future__ import annotations

from typing import Final

from attrs import define, field

from coord.protocol.peer.messages import RaftMessage, VoteRequest
from coord.protocol.peer.rollback_evidence import EntryId, RollbackEvidence
from coord.raft.state import State

_FEW_VOTERS: Final = 2
"""A restarted voter that knows at most this many voters first waits for unknown members to connect (S34). If its disk
was rolled back, the cluster may have grown since, and may have formed quorums that included none of the other voters it
knows."""


@define(eq=False)
class VoteGuard:
    """Holds what the other members reported in their handshakes (hellos), and derives restrictions on voting.

    It waits for those reports only if the node calls `await_peers`.
    """

    _state: State
    committed: EntryId = (0, 0)
    """`(term, index)` of the highest entry that a peer reported as committed, and that this log lacked at the time."""
    reachable: set[int] = field(factory=set)
    """The members that have answered a handshake, and have not been reported unreachable since."""
    until: int = 0
    """The tick at which this member stops waiting for its peers' reports, even if some are missing."""
    _listen_ticks: int = 0
    _log_ends: dict[int, EntryId] = field(factory=dict)
    """For each peer that has reported: the lowest `(term, index)` at which its log was seen to end since this process
    started. Any entry that this member acknowledged to that peer before the restart is at or below it."""
    _voters: set[int] = field(factory=set)
    """The members that reported being voters. The configuration on a rolled-back disk may not list them as voters
    yet."""
    _deferred: dict[tuple[int, type], RaftMessage] = field(factory=dict)
    """The Raft messages that this member has put off after a restart, while it waits for the other voters to report
    their state. Only the latest per sender and type is kept, since Raft resends what is lost."""

    def await_peers(self, listen_ticks: int) -> None:
        """Defer all messages until every other voter has reported its state, or an election timeout has passed.

        S34: a rolled-back member cannot ask members that were added after its disk was copied. So if it knows at most
        two voters, it also waits `listen_ticks` for such members to connect.
        """
        self.until = max(self._state.options.election_ticks, listen_ticks)
        self._listen_ticks = listen_ticks

    def listen_longer(self, ticks: int) -> None:
        """Wait `ticks` more for unknown members to connect, if this restarted sole voter is still waiting for them.

        Its disk may have been rolled back to a copy from before those members joined (S34).
        """
        state = self._state
        if self.is_awaiting_peers and state.configuration.all_voters == {state.member_id}:
            self.await_peers(state.ticks + ticks)

    @property
    def is_awaiting_peers(self) -> bool:
        """True while this restarted member defers Raft messages because it still awaits its peers' reports."""
        state = self._state
        if state.ticks >= self.until or state.leader_id:
            return False
        voters = state.configuration.all_voters
        if state.ticks < self._listen_ticks and len(voters) <= _FEW_VOTERS and state.member_id in voters:
            return True
        # After a restart, wait until every other voter has reported its log's end in a handshake, for at most an
        # election timeout. A refused connection does not count as a report, because that member may be starting up too.
        return state.ticks < state.options.election_ticks and bool(voters - {state.member_id} - self._log_ends.keys())

    def on_evidence(self, member: int, evidence: RollbackEvidence) -> int:
        """Record the state of the log that `member` reported in its handshake.

        Return the last term in which this member may have cast a vote that it has forgotten, if its own disk was rolled
        back to an older copy.
        """
        log = self._state.log
        term, index = evidence.committed
        if index > log.committed and not log.holds(index, term):
            self.committed = max(self.committed, evidence.committed)
        # If this member's disk was rolled back, it may have forgotten a vote. The peer may be a candidate that still
        # counts on that vote, so the term in its first handshake since our restart is one in which we may have voted.
        # Its later campaigns ask for new votes, so the terms in later handshakes do not matter.
        campaigned = evidence.term if self.until and member not in self._log_ends else 0
        self._log_ends[member] = min(self._log_ends.get(member, evidence.last), evidence.last)
        self.reachable.add(member)
        if evidence.is_voter:
            self._voters.add(member)
        return max(term, evidence.last[0], campaigned)

    def on_vote_request(self, request: VoteRequest) -> None:
        """Update where the candidate's log is known to end, if its vote request shows a shorter log than before.

        A leader may have truncated the candidate's log since the candidate reported its end in the handshake.
        """
        if request.sender in self._log_ends:
            self._log_ends[request.sender] = min(
                self._log_ends[request.sender], (request.last_term, request.last_index)
            )

    def defer(self, message: RaftMessage) -> bool:
        """Put off a Raft message if this restarted member still waits for the other voters to report their state.

        Return True if the message was queued. `release_deferred` returns it when the wait is over.
        """
        if not self.is_awaiting_peers:
            return False
        self._deferred[message.sender, type(message)] = message
        return True

    def release_deferred(self) -> list[RaftMessage]:
        """Return the Raft messages that `defer` queued after a restart, once the wait for the other voters is over."""
        if not self._deferred or self.is_awaiting_peers:
            return []
        deferred, self._deferred = self._deferred, {}
        return list(deferred.values())

    def why_not_campaign(self) -> str:
        """Return why this member must not campaign, or an empty string."""
        if self.is_awaiting_peers:
            return (
                "the member has just started, and is first checking with the other members that its log was not rolled "
                "back"
            )
        log = self._state.log
        return self.refusal((log.last_term, log.last_index))

    def refusal(self, last: EntryId) -> str:
        """Return why a log that ends at `last` must not lead, or an empty string."""
        if last < self.committed:
            term, index = self.committed
            return f"the candidate's log is missing entry {index} of term {term}, which is committed"
        # Also refuse a log that is shorter than a reachable voter's. That voter may hold an acknowledged write without
        # knowing that it is committed: only the leader knew, and the leader may have been this member before its
        # rollback. The logs of dead voters, learners and members that never joined are ignored, so that they cannot
        # block an election. A rejoining voter does count, through `_voters`, because its log may hold the last copy of
        # such a write (S35).
        configuration = self._state.configuration
        able = (configuration.all_voters - configuration.blank | self._voters) & self.reachable
        longest = max((self._log_ends[member] for member in able), default=last)
        if last < longest:
            return (
                f"a reachable voter has a more up-to-date log than the candidate: it ends with entry {longest[1]} of "
                f"term {longest[0]}"
            )
        return ""
