"""Detects a silent leader before the election timeout expires (S10).

A hung host refuses no connection, and looks like one that is only slow. So the more delay a follower has seen recently,
the longer it tolerates silence. After that it "suspects" the leader: it sends pre-vote requests, but keeps following,
and leaves its election timer untouched. A fast election begins only if a quorum has stopped hearing the leader. A false
suspicion costs an election, but never safety (S9).
"""

from __future__ import annotations

from typing import Final

from attrs import define, field

from coord.protocol.peer.messages import VoteRequest
from coord.raft.state import State

_MARGIN: Final = 3
"""The leader is suspected only once its heartbeat is late by this many times the longest recent delay."""
_DECAY_TIMEOUTS: Final = 5
"""A follower tolerates more silence from its leader after it has observed a long delay. That delay is forgotten
gradually: it shrinks by one tick per this many election timeouts."""
_BACKOFF_TIMEOUTS: Final = 600
"""After a false suspicion caused a needless election, suspicion is turned off for this many election timeouts, which is
ten minutes by default."""


@define(eq=False)
class Suspicion:
    """Decides when a silent leader is suspected, and counts the voters that share the suspicion."""

    _state: State
    suspect: int = 0
    """The id of the current or former leader that was silent for too long and has not been heard from since, or 0."""
    _silent_since: int = 0
    _term: int = 0
    """The term in which the suspected leader was leading."""
    _agreeing: set[int] = field(factory=set)
    _begins_at: int = 0
    """The tick from which this follower may suspect a silent leader ahead of the election timeout. A silence that
    begins earlier is ignored, and so are calls of `note_delay` until then."""
    _delay_ends_at: int = 0
    """The tick at which the longest recently observed delay, which shrinks over time, reaches zero. The remaining delay
    is computed from this."""

    @property
    def is_raised(self) -> bool:
        """True if this member suspects that its current leader is dead, because it has been silent for too long."""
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
        """Turn off the early detection of a silent leader for one election timeout, because the leader is new.

        That time is used to learn how late the new leader's messages usually are.
        """
        self._begins_at = max(self._begins_at, self._state.ticks + self._state.options.election_ticks)
        self._agreeing.clear()

    def heard_late(self, silent_ticks: int) -> None:
        """Record how late the leader's message was, and discard the other voters' reports that the leader is silent."""
        self._agreeing.clear()
        self._remember(silent_ticks - self._state.options.heartbeat_ticks)

    def note_delay(self, ticks: int) -> None:
        """Record a local stall or a round-trip time. Delays without a leader, or just after finding one, are ignored.

        They come from starting or reconnecting, and are not typical.
        """
        if self._state.leader_id and self._state.ticks >= self._begins_at:
            self._remember(ticks)

    def suspect_heard(self) -> None:
        """End the suspicion, because the suspected leader was heard from again.

        If it was silent for less than an election timeout but the term has advanced, the suspicion caused a needless
        election. Suspicion is then turned off for a long time.
        """
        state = self._state
        timeout_ticks = self._state.options.election_ticks
        if (silent_ticks := state.ticks - self._silent_since) < timeout_ticks:
            self.heard_late(silent_ticks)
            if state.term > self._term:
                self._begins_at = state.ticks + _BACKOFF_TIMEOUTS * timeout_ticks
                state.note("raft.suspicion.suspended", leader=self.suspect)
        self.suspect = 0

    def tick(self, silent_ticks: int) -> None:
        """Suspect a leader that has been silent for too long, and send each other voter one pre-vote request."""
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
                state.messages.append(VoteRequest(state.member_id, voter, state.term + 1, *last, is_pre=True))

    def agrees(self, voter: int, silent_ticks: int) -> None:
        """Record that `voter` has stopped hearing the leader too, as shown by its requesting or granting a pre-vote."""
        if silent_ticks > self._state.options.heartbeat_ticks:
            self._agreeing.add(voter)

    def _remember(self, delay_ticks: int) -> None:
        timeout_ticks = self._state.options.election_ticks
        # Ignore a delay of an election timeout or more. That was an outage, and says nothing about normal latency.
        if delay_ticks < timeout_ticks:
            ends_at = self._state.ticks + (delay_ticks + 1) * _DECAY_TIMEOUTS * timeout_ticks - 1
            self._delay_ends_at = max(self._delay_ends_at, ends_at)
