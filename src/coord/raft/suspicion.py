"""Suspects a silent leader before the election timeout (S10).

A hung host refuses no connection, and looks like one that is only late. So a follower bears a longer silence the more
delay it has seen. Then it sends a pre-vote request, but goes on following, with its election timer untouched. A fast
election begins only if a quorum misses the leader. A mistake costs an election, and never safety (S9).
"""

from __future__ import annotations

from typing import Final

from attrs import define, field

from coord.protocol.peer.messages import VoteRequest
from coord.raft.state import State

_MARGIN: Final = 3
"""A heartbeat may be so many times as late as the longest recent delay."""
_DECAY_TIMEOUTS: Final = 5
"""That delay falls by one tick in so many election timeouts."""
_BACKOFF_TIMEOUTS: Final = 600
"""After a needless election, only the election timeout counts for so many of them: ten minutes by default."""


@define(eq=False)
class Suspicion:
    """Decides how long the leader may be silent, and counts the voters that miss it."""

    _state: State
    suspect: int = 0
    """The leader, or former leader, that was silent for too long and was not heard since. Or 0."""
    _silent_since: int = 0
    _term: int = 0
    """The term of the suspect."""
    _agreeing: set[int] = field(factory=set)
    _begins_at: int = 0
    """A silence that begins before this tick raises no suspicion, and this member's own delays do not count."""
    _delay_ends_at: int = 0
    """The tick at which the longest recent delay has decayed to nothing."""

    @property
    def is_raised(self) -> bool:
        """True if this member suspects the leader that it follows."""
        return self.suspect != 0 and self.suspect == self._state.leader_id

    @property
    def is_confirmed(self) -> bool:
        """True if a quorum suspects the leader."""
        return self.is_raised and self._state.configuration.has_quorum(self._agreeing | {self._state.member_id})

    @property
    def timeout_ticks(self) -> int:
        """How long the leader may be silent now. It is at most the shortest election timeout."""
        options = self._state.options
        delay_ticks = (self._delay_ends_at - self._state.ticks) // (_DECAY_TIMEOUTS * options.election_ticks)
        learned = options.heartbeat_ticks + max(options.heartbeat_ticks, _MARGIN * delay_ticks)
        return min(max(options.suspicion_ticks, learned), options.election_ticks)

    def leader_found(self) -> None:
        """Give a new leader an election timeout, in which its link shows how punctual it is."""
        self._begins_at = max(self._begins_at, self._state.ticks + self._state.options.election_ticks)
        self._agreeing.clear()

    def heard_late(self, silent_ticks: int) -> None:
        """Note that the leader was heard after more than a heartbeat interval."""
        self._agreeing.clear()
        self._remember(silent_ticks - self._state.options.heartbeat_ticks)

    def note_delay(self, ticks: int) -> None:
        """Note a stall of this member, or a round trip. Those of a member that starts or returns show nothing."""
        if self._state.leader_id and self._state.ticks >= self._begins_at:
            self._remember(ticks)

    def suspect_heard(self) -> None:
        """End the suspicion. If the election timeout would have kept the suspect in office, back off."""
        state = self._state
        timeout_ticks = self._state.options.election_ticks
        if (silent_ticks := state.ticks - self._silent_since) < timeout_ticks:
            self.heard_late(silent_ticks)
            if state.term > self._term:
                self._begins_at = state.ticks + _BACKOFF_TIMEOUTS * timeout_ticks
                state.note("raft.suspicion.suspended", leader=self.suspect)
        self.suspect = 0

    def tick(self, silent_ticks: int) -> None:
        """Ask the other voters once, if the leader has been silent for too long."""
        state = self._state
        options = self._state.options
        if not options.suspicion_ticks <= silent_ticks < options.election_ticks or self.is_raised:
            return
        since = state.ticks - silent_ticks
        if state.leader_id and state.is_voter and since >= self._begins_at and silent_ticks >= self.timeout_ticks:
            self.suspect = state.leader_id
            self._silent_since = since
            self._term = state.term
            state.note("raft.leader.suspected", leader=self.suspect, ticks=silent_ticks)
            last = state.log.last_index, state.log.last_term
            for voter in sorted(state.configuration.all_voters - {state.member_id, self.suspect}):
                state.messages.append(VoteRequest(state.member_id, voter, state.term + 1, *last, True, False))

    def agrees(self, voter: int, silent_ticks: int) -> None:
        """Note that `voter` misses the leader: it asks for a pre-vote, or grants one."""
        if silent_ticks > self._state.options.heartbeat_ticks:
            self._agreeing.add(voter)

    def _remember(self, delay_ticks: int) -> None:
        timeout_ticks = self._state.options.election_ticks
        # A longer delay was an outage, which says nothing of the usual.
        if delay_ticks < timeout_ticks:
            ends_at = self._state.ticks + (delay_ticks + 1) * _DECAY_TIMEOUTS * timeout_ticks - 1
            self._delay_ends_at = max(self._delay_ends_at, ends_at)
