"""Gets writes into the log: the leader proposes them, and any other member forwards them to the leader (S14).

Frames of writes wait in a queue until they can be proposed or sent. All waiting frames are then merged into one entry,
or a few, because the overhead of an entry for the log, the followers and apply often exceeds the cost of a small write.

An entry is identified by the number of its first frame. Its frames are sent again only if the leader has replied that
it did not propose the entry.

Writes from one connection must reach the log in the order in which they were sent. But a member forwards entries
without waiting for replies, so later entries may already be in flight when one is refused. So after a refusal the
leader refuses all further entries from that member, until the member acknowledges the refusal with an empty `Propose`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final

from attrs import define, field

from coord.errors import LINK_BROKE, ApiError, OutcomeUnknown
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

_BROKEN = OutcomeUnknown(f"etcdserver: leader changed: {LINK_BROKE}, and the write may still be applied")
_UNANSWERED = OutcomeUnknown(
    "etcdserver: leader changed: the former leader does not answer; the write may still be applied"
)

DECODED_BYTES_MAX: Final = MIB
"""Once this many bytes of writes are pending, new frames drop their decoded form to save memory.

Such frames are decoded again when they are applied."""


@define(eq=False, repr=False)
class Forwarder(Part):
    """Queues frames of writes until they are proposed, by this member or by the leader.

    `no_leader` creates the error for frames that time out without a leader.
    """

    waiters: Waiters
    send: Callable[[Sequence[PeerMessage]], None]
    is_linked: Callable[[int], bool]
    no_leader: Callable[[], ApiError]
    former_leader_timeout_s: float
    """After a change of leader, how long to wait for the old leader to report which entries it did not propose."""
    retry_s: float
    max_txn_ops: int
    """This node's limit on a transaction's operations. It is written into each entry, so all members apply it (S15)."""
    has_capacity: Callable[[], bool]
    """Returns True if the log has room for entries that other members forward. Until then, they are held back."""
    is_leaving: Callable[[int], bool]
    """Returns True if a member's removal may already be in the log.

    Its forwarded writes are then refused, because it would never learn the outcome of entries after its removal."""
    wall_clock: Callable[[], float]
    _queue: deque[Waiter] = field(factory=deque)
    _queue_bytes: int = 0
    _target: int = 0
    """The leader to which the entries that still await a reply were forwarded."""
    _waits_since: float | None = None
    _retry_at: float = 0.0
    _refused_by: set[int] = field(factory=set)
    """Leaders that refused a forwarded entry, and to which this member has not acknowledged the refusal yet."""
    _refusing: set[int] = field(factory=set)
    """Members whose forwarded entries are all refused, until they acknowledge an earlier refusal from this member."""
    _held: deque[Propose] = field(factory=deque)
    """Forwarded entries that wait for room in the log. This is bounded, since each sender limits its bytes in
    flight."""
    _refusal: ApiError | None = None
    """An error that is set at shutdown. From then on, forwarded writes that the leader declines to propose fail with
    this error, instead of being retried."""

    def __attrs_post_init__(self) -> None:
        self.context.on_disconnect.append(self.forget)

    @property
    def bytes(self) -> int:
        """The size of the writes that are queued here, or were forwarded and still await the leader's reply."""
        return self._queue_bytes + self.waiters.sent_load.bytes

    @property
    def waiting_count(self) -> int:
        """How many frames wait to be proposed or sent."""
        return len(self._queue)

    @property
    def is_idle(self) -> bool:
        """True if no client's write is queued here, and none that was forwarded still awaits the leader's reply."""
        return not self._queue and not self.waiters.sent

    def pending(self) -> Iterator[Waiter]:
        """Yield each batch of clients' writes that is queued, forwarded or proposed, but not applied yet."""
        yield from self._queue
        for proposal in self.waiters:
            yield from proposal.waiters

    def submit(self, waiter: Waiter) -> None:
        """Queue a client's batch of writes, to be proposed by this member or forwarded to the leader."""
        if self.bytes + self.waiters.placed_load.bytes > DECODED_BYTES_MAX:
            waiter.drop_decoded()
        self._queue.append(waiter)
        self._queue_bytes += len(waiter.frame.body)

    def turn(self) -> None:
        """Propose the queued writes if this member leads, or else forward them to the leader."""
        if self._held:
            self._propose_held()
        raft = self.raft
        if self.waiters.sent and (self._target != raft.leader_id or self._target in self._refused_by):
            # Forwarded entries still await a reply from a leader that has since been replaced, or that has refused an
            # earlier entry. It may refuse these too, and later writes must not overtake them, so wait for its reply.
            # The wait has a timeout even if no write is queued. Otherwise clients would hang until the link to a
            # stalled leader times out.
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
        """Handle the leader's reply, which says which forwarded entries it proposed, and at which term and index."""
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
        # The leader refused to propose some forwarded writes, so queue them for a retry, ahead of all later writes.
        self._refused_by.add(message.sender)
        self._retry_at = self.clock() + self.retry_s
        self._queue = deque(sorted((*refused, *self._queue), key=lambda waiter: waiter.number))
        self._queue_bytes += sum(len(waiter.frame.body) for waiter in refused)

    def propose_for(self, message: Propose) -> None:
        """Propose the entries that another member has forwarded, and reply with their indexes or a refusal."""
        self._held.append(message)
        self._propose_held()

    def _propose_held(self) -> None:
        # Hold entries from other members back while this leader's log is at capacity (law 4: everything has a bound).
        # If the leader's disk stalls, the followers can still commit without it. Their clients then keep writing, and
        # nothing else would bound the log in memory.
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
        """Handle a new incoming link from `member`. Nothing more can arrive on its old link."""
        self._refusing.discard(member)
        # Drop the entries held from the old link, whose clients were already told that the outcome is unknown. The
        # member may now send a full window again, so keeping them would let the queue grow.
        self._held = deque(message for message in self._held if message.sender != member)

    def link_lost(self, member: int) -> None:
        """Handle a broken or replaced link to `member`: writes forwarded on it fail with an unknown outcome (S14)."""
        if member == self._target:
            self.waiters.lose_sent(_BROKEN)

    def expire(self, now: float) -> None:
        """Fail the queued writes whose deadline passed before they could be proposed or sent to a leader."""
        queue, self._queue = self._queue, deque()
        for waiter in queue:
            if all(deadline <= now for _, deadline in waiter.ids):
                self._queue_bytes -= len(waiter.frame.body)
                self.waiters.answer(waiter, self.no_leader())
                continue
            self._queue.append(waiter)
            if any(deadline <= now for _, deadline in waiter.ids):
                # Only some writes of this client's batch have timed out. The batch stays queued for the others and may
                # still be proposed as a whole, so the outcome of the timed-out writes is unknown.
                self.waiters.answer(waiter, OutcomeUnknown(str(self.no_leader())), now)

    def refuse_all(self, error: ApiError) -> None:
        """Fail all queued frames with `error`, at shutdown. Frames that the leader refuses later fail too."""
        self._refusal = error
        queue, self._queue = self._queue, deque()
        self._queue_bytes = 0
        for waiter in queue:
            self.waiters.answer(waiter, error)

    def forget(self, sink: Sink) -> None:
        """Send no more replies to the closed connection `sink`. Its queued writes are still proposed."""
        for waiter in self._queue:
            if waiter.sink is sink:
                waiter.sink = None

    def _awaits_former_leader(self) -> bool:
        if self._target == self.raft.suspect:
            # Raft already suspects the former leader of being dead, because it has been silent for too long. So do not
            # wait for its reply to the forwarded entries.
            return False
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
        """Merge the clients' batches of writes at the head of the queue into one log entry.

        They stay in the queue until `_dequeue`.
        """
        queue = self._queue
        count = size = copied = 0
        for waiter in islice(queue, ENTRY_FRAMES_MAX):
            frame = waiter.frame
            # S17: a client's registration gets an entry to itself, because the entry's index becomes the client's id.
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
