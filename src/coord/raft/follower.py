"""The follower's side of log replication (thesis §3.5), and snapshots that replace the log (S6)."""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define

from coord.limits import LOG_BYTES_UNAPPLIED_MAX
from coord.protocol.peer.messages import Append, AppendReply, Heartbeat, HeartbeatReply, SnapshotReceived
from coord.raft.state import State
from coord.raft.types import Entry


@define(eq=False)
class Follower:
    """Appends the leader's entries and acknowledges them.

    An acknowledgement covers all earlier entries, so at most one is sent per `Ready`.
    """

    _state: State
    _ack_due: int = -1
    """The last index that agrees with the leader's log and is not acknowledged yet, or −1."""
    _answered: int = -1
    """The last index acknowledged to the leader. When a new acknowledgement becomes due, this is reset to the persisted
    index, so that a partial acknowledgement is sent only after the disk has made progress."""

    def append(self, message: Append) -> None:
        """Append the leader's entries if they continue this log.

        Otherwise reject them, with a hint where the logs agree.
        """
        state = self._state
        log = self._state.log
        if state.is_installing:
            # Drop the append while a snapshot is being installed. The log now starts at that snapshot, which a crash
            # could still undo, so nothing may be acknowledged yet.
            return
        if message.entries and log.bytes_above(log.applied) >= LOG_BYTES_UNAPPLIED_MAX:
            # Drop the append, so that the log does not grow without bound while the store is stalled. The leader will
            # resend it. The limit is higher than what a leader may have in flight, so uncommitted entries alone cannot
            # reach it and block their own commit.
            return
        previous = message.previous_index
        entries = message.entries
        end = previous + len(entries)
        if previous < log.committed:
            # Skip the appended entries that this member has already committed, without comparing them. Committed
            # entries agree with the log of every later leader (Leader Completeness, §3.6.3).
            if end <= log.committed:
                self._accept(message, log.committed)
                return
            entries = entries[log.committed - previous :]
            previous = log.committed
        elif not log.holds(previous, message.previous_term):
            self._reject(message)
            return
        self._store(previous, entries)
        self._commit(min(message.commit, end))
        self._accept(message, end)

    def heartbeat(self, message: Heartbeat) -> None:
        """Reply to the leader's heartbeat, and adopt its commit index.

        The reply need not wait for the disk. It only says that this member had not yet voted for a later leader.
        """
        state = self._state
        # S31: a heartbeat carries a commit index without a term. Trust it only if this log ends with an entry of the
        # current leader, which proves that the logs match. The index may rest on what this member acknowledged
        # before its disk was rolled back.
        if state.log.last_term == state.term:
            self._commit(min(message.commit, state.log.last_index))
        state.messages.append(
            HeartbeatReply(state.member_id, message.sender, state.term, message.round, state.is_watched)
        )

    def install(self, message: SnapshotReceived) -> bool:
        """Restart the log after a snapshot. Return False if the log already holds what the snapshot covers.

        The result is also False while another snapshot is being installed. A snapshot has only committed entries, so
        one from an earlier leader is valid too.
        """
        state = self._state
        log = self._state.log
        index = message.index
        log_term = message.log_term
        if state.is_installing:
            return False
        if index <= log.committed or log.holds(index, log_term):
            # The snapshot is not needed, but it shows that `index` is committed. The log already holds the same entry,
            # so it can be committed and applied up to there.
            self._commit(index)
            state.note("raft.snapshot.ignored", peer=message.sender, index=index, committed=log.committed)
            self._schedule_ack(log.committed)
            return False
        state.note("raft.snapshot.accepted", peer=message.sender, index=index, last_index=log.last_index)
        self._ack_due = -1
        log.restore(index, log_term, state.term)
        state.is_installing = True
        return True

    def installed(self) -> None:
        """Resume after the snapshot, which is now safe in the log and the store, and acknowledge it."""
        state = self._state
        log = self._state.log
        assert state.is_installing
        state.is_installing = False
        log.applied = log.base_index
        self._schedule_ack(log.base_index)

    def new_term(self) -> None:
        """Drop the pending acknowledgement for the old leader, whose entries may be replaced before they sync."""
        self._ack_due = -1

    def flush(self) -> None:
        """Send the pending acknowledgement to the leader, but only for the entries that are already on disk.

        I7: an acknowledgement promises that the entries, and the term in which they arrived, are durable.
        """
        state = self._state
        ack_due = self._ack_due
        if ack_due < 0 or not state.leader_id or state.durable_term < state.hard_state.term:
            return
        index = min(ack_due, state.log.persisted_index)
        if index == ack_due:
            self._ack_due = -1
        elif index <= self._answered:
            return
        self._answered = index
        state.messages.append(AppendReply(state.member_id, state.leader_id, state.hard_state.term, index))

    def _accept(self, message: Append, index: int) -> None:
        if message.entries or not message.commit:
            # An empty append with a commit is only a commit notification, and needs no answer.
            self._schedule_ack(index)

    def _schedule_ack(self, index: int) -> None:
        if not self._state.leader_id:
            return
        if self._ack_due < 0:
            self._answered = self._state.log.persisted_index
        self._ack_due = max(index, self._ack_due)

    def _reject(self, message: Append) -> None:
        state = self._state
        log = self._state.log
        # The hint tells the leader where to retry: the last entry up to `previous_index` whose term is at most
        # `previous_term`. Terms never decrease along a log, so the logs cannot match above it. They always match up to
        # the commit index.
        hint = max(
            log.last_not_above(min(message.previous_index, log.last_index), message.previous_term), log.committed
        )
        state.note("raft.append.refused", peer=message.sender, index=message.previous_index, hint=hint)
        state.messages.append(
            AppendReply(
                state.member_id,
                message.sender,
                state.term,
                message.previous_index,
                is_rejected=True,
                hint_index=hint,
                hint_term=log.term_at(hint),
            )
        )

    def _store(self, previous: int, entries: Sequence[Entry]) -> None:
        """Add what the log lacks. An entry that differs is replaced, with all that follow it (I3, thesis §3.5)."""
        state = self._state
        log = self._state.log
        known = min(len(entries), log.last_index - previous)
        for position in range(known):
            index, term, _ = entries[position]
            if log.term_at(index) != term:
                state.note("raft.log.truncated", first=index, last=log.last_index)
                log.truncate(index, state.term)
                known = position
                break
        log.extend(entries[known:] if known else entries)

    def _commit(self, index: int) -> None:
        if index > self._state.log.committed:
            self._state.log.committed = index
