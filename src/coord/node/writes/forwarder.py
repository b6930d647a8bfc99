"""Brings writes into the log: the leader proposes them, and any other member forwards them to the leader (S14).

Frames wait in order until they can go. Then all that wait are merged into one entry, or a few. Each entry costs the
log, the followers and apply something, often more than a small write in it.

An entry is known by the number of its first frame. Its frames are sent again only after an answer that the entry was
not proposed.

Writes of one connection reach the log in the order in which they were sent. But later entries may follow a refused one,
because a member does not wait for answers. So after a refusal the leader refuses all entries of that member, until an
empty `Propose` says that the member knows.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final

from attrs import define, field

from coord.errors import ApiError, OutcomeUnknown
from coord.limits import (
    APPEND_BYTES_MAX,
    ENTRY_BYTES_SHARED_MAX,
    ENTRY_COPIED_BYTES_MAX,
    ENTRY_FRAMES_MAX,
    FORWARD_BYTES_MAX,
    MIB,
)
from coord.node.core.context import Part
from coord.node.core.ports import Sink
from coord.node.writes.waiters import Proposal, Waiter, Waiters
from coord.protocol.entries import WritesHeader, encode_writes
from coord.protocol.peer.messages import PeerMessage, Propose, Proposed
from coord.types import Role

_BROKEN = OutcomeUnknown("etcdserver: leader changed: the link to the leader broke, and the write may still be applied")
_UNANSWERED = OutcomeUnknown("etcdserver: leader changed: the former leader does not answer; the write may be applied")

DECODED_BYTES_MAX: Final = MIB
"""Frames that wait behind more bytes than this are decoded again when they are applied."""


@define(eq=False, repr=False)
class Forwarder(Part):
    """Owns the frames that are not in a log yet. `no_leader` makes the error for those that found no leader."""

    waiters: Waiters
    send: Callable[[Sequence[PeerMessage]], None]
    is_linked: Callable[[int], bool]
    no_leader: Callable[[], ApiError]
    former_leader_timeout_s: float
    """How long a former leader may take to say which entries it did not propose."""
    retry_s: float
    max_txn_ops: int
    """Part of every entry, so that all members apply the same limit (S15)."""
    has_capacity: Callable[[], bool]
    """Returns whether the log can take entries that other members forward. Until it can, they wait here."""
    is_leaving: Callable[[int], bool]
    """Returns whether a member's removal may be in the log. The member would not learn of later outcomes."""
    wall_clock: Callable[[], float]
    _queue: deque[Waiter] = field(factory=deque)
    _queue_bytes: int = 0
    _target: int = 0
    """The leader to which the sent entries went."""
    _waits_since: float | None = None
    _retry_at: float = 0.0
    _refused_by: set[int] = field(factory=set)
    """Members that refused an entry, and have not been told that this member knows."""
    _refusing: set[int] = field(factory=set)
    """Members that had an entry refused here, and have not said that they know."""
    _held: deque[Propose] = field(factory=deque)
    """Forwarded entries that wait for capacity. Each member bounds what it sends without an answer."""
    _refusal: ApiError | None = None
    """If set, frames no longer wait for a leader, and this answers those that are not proposed."""

    def __attrs_post_init__(self) -> None:
        self.context.on_disconnect.append(self.forget)

    @property
    def bytes(self) -> int:
        """The size of what waits to be proposed, or to be answered by the leader."""
        return self._queue_bytes + self.waiters.sent_load.bytes

    @property
    def waiting_count(self) -> int:
        """How many frames wait to be proposed or sent."""
        return len(self._queue)

    @property
    def is_idle(self) -> bool:
        """True if every frame has been proposed or answered."""
        return not self._queue and not self.waiters.sent

    def pending(self) -> Iterator[Waiter]:
        """Yield the frames that are not applied yet."""
        yield from self._queue
        for proposal in self.waiters:
            yield from proposal.waiters

    def submit(self, waiter: Waiter) -> None:
        """Queue a frame for the log."""
        if self.bytes + self.waiters.placed_load.bytes > DECODED_BYTES_MAX:
            waiter.drop_decoded()
        self._queue.append(waiter)
        self._queue_bytes += len(waiter.frame.body)

    def turn(self) -> None:
        """Propose what waits, or send it to the leader."""
        if self._held:
            self._propose_held()
        raft = self.raft
        if self.waiters.sent and (self._target != raft.leader_id or self._target in self._refused_by):
            # Later frames must not overtake what the former leader may still refuse. It has a limited time to answer,
            # even if no frame follows. Otherwise callers would wait until the link to a stalled leader is given up.
            if not raft.leader_id or self._awaits_former_leader():
                return
            self.waiters.lose_sent(_UNANSWERED)
        self._waits_since = None
        if not self._queue:
            return
        if raft.role is Role.LEADER:
            while self._queue:
                proposal = self._merge()
                place = raft.propose(proposal.data, raft.member_id)
                if place is None:
                    break
                self._dequeue(proposal)
                self.waiters.place(proposal, *place)
        elif raft.leader_id and self.clock() >= self._retry_at and self.is_linked(raft.leader_id):
            self._forward(raft.leader_id)

    def proposed(self, message: Proposed) -> None:
        """Learn from the leader which forwarded entries it proposed."""
        refused: list[Waiter] = []
        for number, term, index in message.results:
            proposal = self.waiters.take_sent(number)
            if proposal is None:
                continue
            if index:
                self.waiters.place(proposal, term, index)
            else:
                refused += proposal.waiters
        if not refused:
            return
        if self._refusal is not None:
            for waiter in refused:
                self.waiters.answer(waiter, self._refusal)
            return
        # These were not proposed, so they go again, before all later frames.
        self._refused_by.add(message.sender)
        self._retry_at = self.clock() + self.retry_s
        self._queue = deque(sorted((*refused, *self._queue), key=lambda waiter: waiter.number))
        self._queue_bytes += sum(len(waiter.frame.body) for waiter in refused)

    def propose_for(self, message: Propose) -> None:
        """Propose what another member forwards, and send it the result."""
        self._held.append(message)
        self._propose_held()

    def _propose_held(self) -> None:
        # Law 4: the others can commit while this member's disk stalls. Their clients keep writing, so nothing else
        # would bound the log.
        while self._held and (self.raft.role is not Role.LEADER or self.has_capacity()):
            self._propose(self._held.popleft())

    def _propose(self, message: Propose) -> None:
        if not message.entries:
            self._refusing.discard(message.sender)
            return
        results: list[tuple[int, int, int]] = []
        if self.is_leaving(message.sender):
            self._refusing.add(message.sender)
        for number, data in message.entries:
            place = None if message.sender in self._refusing else self.raft.propose(data, message.sender)
            if place is None:
                self._refusing.add(message.sender)
            results.append((number, *(place or (0, 0))))
        self.send([Proposed(self.raft.member_id, message.sender, results, self.raft.leader_id)])

    def link_opened(self, member: int) -> None:
        """Learn that `member` has a new link. What it sent on the old one has arrived, or never will."""
        self._refusing.discard(member)
        # Those who waited for these were told that the outcome is unknown. As many again may come.
        self._held = deque(message for message in self._held if message.sender != member)

    def link_lost(self, member: int) -> None:
        """Learn that the link to `member` broke or was replaced. What was sent on it may have arrived (S14)."""
        if member == self._target:
            self.waiters.lose_sent(_BROKEN)

    def expire(self, now: float) -> None:
        """Refuse frames that found no leader in time. Nothing of them was proposed."""
        queue, self._queue = self._queue, deque()
        for waiter in queue:
            if all(deadline <= now for _, deadline in waiter.ids):
                self._queue_bytes -= len(waiter.frame.body)
                self.waiters.answer(waiter, self.no_leader())
                continue
            self._queue.append(waiter)
            if any(deadline <= now for _, deadline in waiter.ids):
                # The frame still waits for its other writes, and may be proposed as a whole.
                self.waiters.answer(waiter, OutcomeUnknown(str(self.no_leader())), now)

    def refuse_all(self, error: ApiError) -> None:
        """Refuse every frame that waits for a leader, and from now on every frame that a leader refuses."""
        self._refusal = error
        queue, self._queue = self._queue, deque()
        self._queue_bytes = 0
        for waiter in queue:
            self.waiters.answer(waiter, error)

    def forget(self, sink: Sink) -> None:
        """Send no more answers to `sink`."""
        for waiter in self._queue:
            if waiter.sink is sink:
                waiter.sink = None

    def _awaits_former_leader(self) -> bool:
        if self._target == self.raft.suspect:
            return False  # it has had that time
        now = self.clock()
        if self._waits_since is None:
            self._waits_since = now
        return now < self._waits_since + self.former_leader_timeout_s

    def _forward(self, leader: int) -> None:
        messages: list[PeerMessage] = []
        if leader in self._refused_by:
            self._refused_by.discard(leader)
            messages.append(Propose(self.raft.member_id, leader, ()))
        self._target = leader
        batch: list[tuple[int, bytes]] = []
        size = 0
        while self._queue:
            proposal = self._merge()
            data = proposal.data
            if self.waiters.sent and self.waiters.sent_load.bytes + len(data) > FORWARD_BYTES_MAX:
                break
            self._dequeue(proposal)
            if batch and size + len(data) > APPEND_BYTES_MAX:
                messages.append(Propose(self.raft.member_id, leader, batch))
                batch = []
                size = 0
            batch.append((proposal.number, data))
            size += len(data)
            self.waiters.send(proposal)
        if batch:
            messages.append(Propose(self.raft.member_id, leader, batch))
        if messages:
            self.send(messages)

    def _merge(self) -> Proposal:
        """Return the entry that the next frames of the queue make up. They stay in the queue until `_dequeue`."""
        queue = self._queue
        count = size = copied = 0
        for waiter in islice(queue, ENTRY_FRAMES_MAX):
            frame = waiter.frame
            # S17: the index of the entry becomes the client's id, so a registration has an entry of its own.
            is_alone = waiter.is_registration
            size += len(frame.body)
            copied += waiter.copied_bytes_max
            if count and (is_alone or size > ENTRY_BYTES_SHARED_MAX or copied > ENTRY_COPIED_BYTES_MAX):
                break
            count += 1
            if is_alone:
                break
        waiters = list(islice(queue, count))
        time_ms = int(self.wall_clock() * 1000)
        header = WritesHeader(self.raft.member_id, waiters[0].number, self.max_txn_ops, time_ms)
        return Proposal(waiters, header, encode_writes(header, [waiter.frame for waiter in waiters]), self.clock())

    def _dequeue(self, proposal: Proposal) -> None:
        for waiter in proposal.waiters:
            self._queue.popleft()
            self._queue_bytes -= len(waiter.frame.body)
