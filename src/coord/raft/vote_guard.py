"""Restricts a member's votes by what its peers know, because its own disk may have been rolled back (S1, S33).

A rolled-back member has forgotten entries that it acknowledged, votes that it gave, and terms that it entered. By
Raft's rules alone it could confirm a leader that was replaced, or elect one that lacks the same entries. It cannot tell
a restart from a rollback. So after each restart it first asks the other voters, and their answers bind its vote.

This does not hinder elections among intact disks. A member that lacks a committed entry cannot win anyway.
"""

from __future__ import annotations

from typing import Final

from attrs import define, field

from coord.protocol.peer.messages import RaftMessage, VoteRequest
from coord.protocol.peer.rollback_evidence import EntryId, RollbackEvidence
from coord.raft.state import State

_FEW_VOTERS: Final = 2
"""A cluster that has grown from so few can have decided without all of them but one."""


@define(eq=False)
class VoteGuard:
    """What the other members said in their hellos. It waits for none of them unless the node calls `await_peers`."""

    _state: State
    committed: EntryId = (0, 0)
    """The highest entry that a member knows to be committed."""
    reachable: set[int] = field(factory=set)
    """The members that have answered, and have not failed to since."""
    until: int = 0
    """The tick at which all waiting ends."""
    _listen_ticks: int = 0
    _log_ends: dict[int, EntryId] = field(factory=dict)
    """For each member that has answered: the lowest end of its log since this start. What this member acknowledged
    before the start is not above it."""
    _voters: set[int] = field(factory=set)
    """The members that call themselves voters. The configuration on a rolled-back disk may not know that."""
    _deferred: dict[tuple[int, type], RaftMessage] = field(factory=dict)
    """The last message of each sender and kind that came too early. Raft sends the others again."""

    def await_peers(self, listen_ticks: int) -> None:
        """Handle no message until each other voter has answered, or an election timeout has passed.

        S34: members that were added since a rolled-back disk was copied cannot be asked. One of few voters gives them
        `listen_ticks` to dial.
        """
        self.until = max(self._state.options.election_ticks, listen_ticks)
        self._listen_ticks = listen_ticks

    def listen_longer(self, ticks: int) -> None:
        """Let a single voter that still listens go on for `ticks` from now."""
        state = self._state
        if self.is_awaiting_peers and state.configuration.all_voters == {state.member_id}:
            self.await_peers(state.ticks + ticks)

    @property
    def is_awaiting_peers(self) -> bool:
        """True while this member confirms nothing, because it has not heard the others yet."""
        state = self._state
        if state.ticks >= self.until or state.leader_id:
            return False
        voters = state.configuration.all_voters
        if state.ticks < self._listen_ticks and len(voters) <= _FEW_VOTERS and state.member_id in voters:
            return True
        # A refused connection is no answer: that member may be starting too.
        return state.ticks < state.options.election_ticks and bool(voters - {state.member_id} - self._log_ends.keys())

    def on_evidence(self, member: int, evidence: RollbackEvidence) -> int:
        """Record what `member` knows. Return the last term in which this member may have voted and forgotten it."""
        log = self._state.log
        term, index = evidence.committed
        if index > log.committed and not log.holds(index, term):
            self.committed = max(self.committed, evidence.committed)
        # A candidate may still count a vote from before this start. Later it campaigns for new ones.
        campaigned = evidence.term if self.until and member not in self._log_ends else 0
        self._log_ends[member] = min(self._log_ends.get(member, evidence.last), evidence.last)
        self.reachable.add(member)
        if evidence.is_voter:
            self._voters.add(member)
        return max(term, evidence.last[0], campaigned)

    def on_vote_request(self, request: VoteRequest) -> None:
        """Note where a candidate's log ends. A leader may have truncated it since its hello."""
        if request.sender in self._log_ends:
            self._log_ends[request.sender] = min(
                self._log_ends[request.sender], (request.last_term, request.last_index)
            )

    def defer(self, message: RaftMessage) -> bool:
        """Keep a message for `release_deferred` if it is too early for it. Return whether it was kept."""
        if not self.is_awaiting_peers:
            return False
        self._deferred[message.sender, type(message)] = message
        return True

    def release_deferred(self) -> list[RaftMessage]:
        """Return the messages that can be handled now."""
        if not self._deferred or self.is_awaiting_peers:
            return []
        deferred, self._deferred = self._deferred, {}
        return list(deferred.values())

    def why_not_campaign(self) -> str:
        """Return why this member must not campaign, or an empty string."""
        if self.is_awaiting_peers:
            return "it has just started, and first asks the others what they know"
        log = self._state.log
        return self.refusal((log.last_term, log.last_index))

    def refusal(self, last: EntryId) -> str:
        """Return why a log that ends at `last` must not lead, or an empty string."""
        if last < self.committed:
            term, index = self.committed
            return f"that log lacks entry {index} of term {term}, which is committed"
        # A voter may hold an acknowledged write and not know it: only the leader knew, and that was this member. But
        # the tail of a dead one must not block an election, nor that of a learner or of a member that never joined.
        # A rejoining voter is in `_voters`: its tail may be the last copy of such a write (S35).
        configuration = self._state.configuration
        able = (configuration.all_voters - configuration.blank | self._voters) & self.reachable
        longest = max((self._log_ends[member] for member in able), default=last)
        if last < longest:
            return f"a voter in reach has a longer log: it ends with entry {longest[1]} of term {longest[0]}"
        return ""
