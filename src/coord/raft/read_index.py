"""ReadIndex (I8; thesis §6.4): gives a linearizable read a current commit index without a log entry.

Any member can ask for a round, and the leader confirms it. The leader sends heartbeats with a new number. When a quorum
has answered that number or a later one, the leader still led when the round began. So its commit index of that moment
was current. S8: reads that wait when a round begins share it, and later ones wait for the next round. A number is never
used again in a term, because a late answer could then confirm the wrong round (etcd issue 20418).

The leader asks only as many voters as it needs for a quorum. If they do not answer within a tick, it asks all. A member
that asks for a round needs no heartbeat: its request shows that it had not voted for a later leader. So in a cluster of
three, a follower and its leader are enough.
"""

from __future__ import annotations

from attrs import define, field, frozen

from coord.protocol.peer.messages import ReadIndexReply, ReadIndexRequest
from coord.raft.quorum import complete_quorum
from coord.raft.replication import Replication
from coord.raft.state import State
from coord.types import Role


@frozen
class _Round:
    member: int
    """The id of the member whose reads wait for this ReadIndex round: a follower, or the leader itself."""
    round_id: int
    number: int
    """The heartbeat number that a quorum must acknowledge to confirm this round."""
    index: int
    """The commit index when the round began."""


@define(eq=False)
class ReadIndex:
    """Tracks this member's own ReadIndex rounds and, while it leads, those requested by followers."""

    _state: State
    _replication: Replication
    number: int = 0
    """The newest sequence number put on heartbeats in this term. Followers echo it, which shows which ReadIndex rounds
    their replies confirm."""
    _waiting: list[tuple[int, int]] = field(factory=list)
    """`(member, round id)` of each round that has not started yet. On a follower, these are its own rounds, which wait
    here until a leader is known."""
    _rounds: list[_Round] = field(factory=list)
    """The rounds that have started and still await a quorum, oldest first."""
    _broadcast_number: int = 0
    """The newest heartbeat number that was sent to all members."""
    _order: list[int] = field(factory=list)
    """The members, in the order in which they replied to the last broadcast heartbeat. New rounds ask the fastest
    members first."""
    _answered: int = 0
    """How many members have replied to the last broadcast heartbeat."""
    _open: set[tuple[int, int]] = field(factory=set)
    """`(member, round id)` of all waiting or started rounds. It is used to ignore duplicate requests."""
    _asked: dict[int, int] = field(factory=dict)
    """On a follower: maps each round requested from the leader to the tick at which the request was last sent."""

    def request(self, round_id: int) -> None:
        """Start a ReadIndex round for this member's own reads. A follower asks its leader to confirm the round."""
        state = self._state
        if state.leader_id and state.role is not Role.LEADER:
            self._ask_leader(round_id)
        else:
            self._wait(state.member_id, round_id)

    def on_request(self, request: ReadIndexRequest) -> None:
        """Queue a follower's ReadIndex request if this member leads, or else refuse it.

        A repeat of a pending request has the same round id, and gets no separate answer.
        """
        if self._state.role is Role.LEADER:
            self._wait(request.sender, request.round)
        else:
            self.refuse(request)

    def refuse(self, request: ReadIndexRequest) -> None:
        """Refuse a ReadIndex request, by replying with index 0.

        The reply also carries this member's term.
        """
        self._answer(request.sender, request.round, 0)

    def on_reply(self, reply: ReadIndexReply) -> None:
        """Handle the leader's reply.

        An index of 0 means that it could not confirm the round, which is retried later.
        """
        if reply.index and self._asked.pop(reply.round, None) is not None:
            self._state.reads.append((reply.round, reply.index))

    def retry(self) -> None:
        """Resend the ReadIndex requests that have gone unanswered for two heartbeats, in case a message was lost."""
        state = self._state
        before = state.ticks - 2 * state.options.heartbeat_ticks
        for round_id in [round_id for round_id, asked_at in self._asked.items() if asked_at <= before]:
            self._ask_leader(round_id)

    def leader_changed(self) -> None:
        """Report the rounds sent to the old leader as lost, and send the queued rounds to the new leader."""
        state = self._state
        state.lost_reads.extend(self._asked)
        self._asked.clear()
        if state.leader_id and state.role is not Role.LEADER:
            waiting, self._waiting = self._waiting, []
            self._open.clear()
            for _, round_id in waiting:
                self._ask_leader(round_id)

    def become_leader(self) -> None:
        """Reset the heartbeat numbers for a new term. This is safe because replies from earlier terms are dropped."""
        self.number = self._broadcast_number = self._answered = 0
        self._order.clear()

    def stop_leading(self) -> None:
        """Give up all rounds. The members that asked will ask the next leader."""
        state = self._state
        rounds = [*self._waiting, *((item.member, item.round_id) for item in self._rounds)]
        state.lost_reads.extend(round_id for member, round_id in rounds if member == state.member_id)
        self._waiting.clear()
        self._rounds.clear()
        self._open.clear()

    def start(self) -> None:
        """Start one round for all waiting requests, if the leader has committed in its own term (S8)."""
        state = self._state
        if not self._waiting or not state.has_committed_in_term:
            return
        waiting, self._waiting = self._waiting, []
        self.number += 1
        number = self.number
        index = state.log.committed
        configuration = state.configuration
        order = self._whom_to_ask_first()
        asked: set[int] = set()
        for member, round_id in waiting:
            item = _Round(member, round_id, number, index)
            # S8: the request itself proves that its sender still follows this leader, so the sender counts towards the
            # quorum. No other follower has acknowledged the new heartbeat number yet.
            answering = {state.member_id, member}
            if configuration.has_quorum(answering):
                self._confirm(item)
            else:
                self._rounds.append(item)
                answering |= asked
                asked |= complete_quorum(configuration, answering, order) - answering
        progress = self._replication.progress
        for member in sorted(asked):
            self._replication.send_heartbeat(member, progress[member], number)

    def broadcast_heartbeat(self) -> None:
        """Send a heartbeat with the newest number to all members."""
        self._broadcast_number = self.number
        self._answered = 0
        self._replication.broadcast_heartbeat(self.number)

    def broadcast_if_pending(self) -> None:
        """Send a heartbeat to all members if a round is unconfirmed and only some were asked so far."""
        if self._rounds and self._rounds[-1].number > self._broadcast_number:
            self.broadcast_heartbeat()

    def on_heartbeat_reply(self, member: int, number: int) -> None:
        """Note that `member` has answered the heartbeat `number`."""
        order = self._order
        place = self._answered
        if number >= self._broadcast_number and member not in order[:place]:
            if member in order:
                order.remove(member)
            order.insert(place, member)
            self._answered += 1
        self.confirm()

    def link_broken(self, member: int) -> None:
        """Ask `member` last in future rounds, and ask all members now to confirm the pending rounds."""
        if member in self._order:
            self._order.remove(member)
            self._order.append(member)
        self.broadcast_if_pending()

    def confirm(self) -> None:
        """Complete the pending ReadIndex rounds whose heartbeat a quorum has acknowledged."""
        if not self._rounds:
            return
        state = self._state
        rounds, self._rounds = self._rounds, []
        for item in rounds:
            # Keep the ReadIndex round pending until a quorum has answered its heartbeat. S12: a joint configuration
            # needs a majority of both sides. S1: "blank" voters, whose data directory is not yet registered in the log,
            # do not count.
            if not state.configuration.has_quorum(self._who_answered(item)):
                self._rounds.append(item)
            else:
                self._confirm(item)

    def _confirm(self, item: _Round) -> None:
        state = self._state
        self._open.discard((item.member, item.round_id))
        if item.member == state.member_id:
            state.reads.append((item.round_id, item.index))
        else:
            self._answer(item.member, item.round_id, item.index)

    def _who_answered(self, item: _Round) -> set[int]:
        # S8: the member that requested a round counts towards the quorum of that round only. Its request proves nothing
        # about later rounds, which may have begun after it was sent.
        progress = self._replication.progress
        answered = {member for member, found in progress.items() if found.round >= item.number}
        return answered | {self._state.member_id, item.member}

    def _whom_to_ask_first(self) -> list[int]:
        """Return the voters whose answers count, the fastest first."""
        configuration = self._state.configuration
        able = configuration.all_voters - configuration.blank
        progress = self._replication.progress
        order = [member for member in self._order if member in able and member in progress]
        if len(order) < len(progress):
            # Add the voters whose reply speed is not known yet, as after an election. Those with more of the leader's
            # log come first.
            others = able & progress.keys() - set(order)
            order += sorted(others, key=lambda member: (-progress[member].match, member))
        return order

    def _wait(self, member: int, round_id: int) -> None:
        item = (member, round_id)
        if item not in self._open:
            self._open.add(item)
            self._waiting.append(item)

    def _ask_leader(self, round_id: int) -> None:
        state = self._state
        self._asked[round_id] = state.ticks
        state.messages.append(ReadIndexRequest(state.member_id, state.leader_id, state.term, round_id))

    def _answer(self, member: int, round_id: int, index: int) -> None:
        state = self._state
        state.messages.append(ReadIndexReply(state.member_id, member, state.term, round_id, index))
        # The read on `member` waits until `index` is applied there, so notify that member of the commit without delay.
        self._replication.await_commit(index, member)
