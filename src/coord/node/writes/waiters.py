"""Tracks which clients wait for which log entry.

An entry holds frames of writes from one or more clients, which all wait for it. While it is on its way to the leader,
it is called *sent*, and is identified by the number in its header, which is never reused. Once a leader has appended
it, it is called *placed*, and is identified only by its term and index (S13).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from attrs import define, field
from crc32c import crc32c

from coord.codec import decode_trusted
from coord.errors import ApiError, OutcomeUnknown
from coord.limits import ABANDONED_FRAMES_MAX
from coord.mvcc.apply_result import ApplyResult
from coord.node.core.outbox import Outbox
from coord.node.core.ports import Sink
from coord.node.core.replies import reply_error
from coord.node.core.slow_requests import LATE_S, SlowRequests
from coord.protocol.authors import Writer
from coord.protocol.entries import Frame, WritesHeader
from coord.protocol.id_run import IdRun
from coord.protocol.ops import EntryKind
from coord.protocol.write_batches import registers

ANSWERED: Final = -1
"""A marker that replaces the id of a request that has been answered. Real request ids are never negative."""
_TIMED_OUT = OutcomeUnknown("etcdserver: request timed out: the write may still be applied")
LOST: Final = OutcomeUnknown(
    "etcdserver: leader changed: the new leader overwrote this write's log entry, and the outcome of the write is "
    "unknown"
)


Waiting = list[tuple[int, float]] | IdRun
"""`(request id, deadline)` of each write of a frame. `ANSWERED` replaces an id that is answered."""


@define(eq=False)
class Waiter:
    """A frame (the batch of writes in one client message) that awaits its replies.

    `number` increases with each frame that this member receives.
    """

    number: int
    sink: Sink | None
    ids: Waiting
    frame: Frame
    address: str = ""
    """The client's address. It is copied here because the client may disconnect before the write is applied."""
    copied_bytes: int = 0
    copied_bytes_max: int = 0
    """The most bytes that the `ignore_value` puts in this batch of writes can copy, by storing their keys' values
    again. `copied_bytes` is the likely amount.

    See `copy_limiter.py`."""
    received_at: float = 0.0
    writer: tuple[Writer, int] = (("", "", ""), 0)
    """The client's identity and its number of writes in this frame, for recording the authors of revisions.

    It is copied here because `sink` may be gone by the time that the writes are applied."""

    @property
    def is_answered(self) -> bool:
        """True if the client has disconnected, or every write has had a reply. The writes may still be applied."""
        return self.sink is None or all(request_id == ANSWERED for request_id, _ in self.ids)

    @property
    def is_registration(self) -> bool:
        """True if this batch of writes is a client's request to register, by which it obtains its client id."""
        return self.frame.decoded is not None and registers(self.frame.decoded)

    def drop_decoded(self) -> None:
        """Free the decoded form of these writes, which can take thirty times the memory of their encoding (S39).

        `decoded_frame` decodes them again when they are needed.
        """
        if len(self.ids) > 1 or not self.is_registration:
            self.frame = self.frame._replace(decoded=None)

    def decoded_frame(self) -> Frame:
        """Return this batch of writes as a `Frame`, decoding it again if `drop_decoded` freed its decoded form."""
        if self.frame.decoded is None:
            self.frame = self.frame._replace(decoded=decode_trusted(self.frame.body))
        return self.frame


@define(eq=False)
class Proposal:
    """A log entry with writes from this member's clients that is not applied yet.

    `waiters` has one `Waiter` for each client message whose writes were merged into the entry, in order.
    """

    waiters: Sequence[Waiter]
    header: WritesHeader
    data: bytes
    proposed_at: float = 0.0
    term: int = 0
    index: int = 0

    @property
    def number(self) -> int:
        """The number that identifies the entry until a leader has assigned it a term and an index."""
        return self.header.number

    @property
    def decoded(self) -> tuple[int, WritesHeader, list[Frame]]:
        """The decoded form of `data`, so that apply need not decode it."""
        return int(EntryKind.WRITES), self.header, [waiter.decoded_frame() for waiter in self.waiters]

    @property
    def is_answered(self) -> bool:
        """True if no client waits for this entry any more. Its writes may still be applied."""
        return all(waiter.is_answered for waiter in self.waiters)


@define
class ProposalTotals:
    """The total size of a set of pending log entries, in bytes and in frames (clients' batches of writes)."""

    frames: int = 0
    bytes: int = 0

    def add(self, proposal: Proposal) -> None:
        """Count a proposal that was added."""
        self.frames += len(proposal.waiters)
        self.bytes += len(proposal.data)

    def remove(self, proposal: Proposal) -> None:
        """Subtract a proposal that was removed."""
        self.frames -= len(proposal.waiters)
        self.bytes -= len(proposal.data)


@define
class Abandoned:
    """Remembers which clients wrote the entries that this member has stopped waiting for.

    A follower gives up on an entry when its clients have disconnected or timed out, or when the link to the leader
    breaks. The entry may be committed anyway, and its clients should still be recorded as authors, and be logged.
    """

    _entries: dict[int, tuple[int, list[tuple[Writer, int]]]] = field(factory=dict)
    """The entries that this member has stopped waiting for, oldest first. Maps each entry's serial number to its
    checksum, and to the clients that sent its writes, each with its number of writes."""
    _frames: int = 0

    def add(self, proposal: Proposal) -> None:
        """Remember which clients sent the writes of an entry that this member has stopped waiting for.

        The entry may be committed anyway, and those clients are then recorded as the authors of its revisions.
        """
        self._entries[proposal.number] = crc32c(proposal.data), [waiter.writer for waiter in proposal.waiters]
        self._frames += len(proposal.waiters)
        while self._frames > ABANDONED_FRAMES_MAX:
            self._frames -= len(self._entries.pop(next(iter(self._entries)))[1])

    def writers(self, number: int, data: bytes) -> list[tuple[Writer, int]]:
        """Return the writers of an abandoned entry, one for each frame, or an empty list if the entry is unknown."""
        # S13: compare the checksum too, because the number is not unique. Other members use the same numbers, and so
        # may an earlier data directory of this member.
        if number not in self._entries or self._entries[number][0] != crc32c(data):
            return []
        return self._entries[number][1]

    def take(self, number: int, data: bytes) -> list[tuple[Writer, int]]:
        """Return what `writers` returns, and forget the entry."""
        if writers := self.writers(number, data):
            del self._entries[number]
            self._frames -= len(writers)
        return writers


@define
class Waiters:
    """This member's entries in flight. Each is in `sent` until the leader reports its index, and then in `placed`."""

    outbox: Outbox
    slow: SlowRequests
    placed: dict[int, Proposal] = field(factory=dict)
    sent: dict[int, Proposal] = field(factory=dict)
    placed_load: ProposalTotals = field(factory=ProposalTotals)
    sent_load: ProposalTotals = field(factory=ProposalTotals)
    abandoned: Abandoned = field(factory=Abandoned)
    applying: Proposal | None = None
    """The proposal that is being applied. Its outcome is certain, so its clients get it even after their deadline."""
    failed: int = 0
    """How many writes got an error, such as a timeout, instead of the result of being applied."""

    def __iter__(self) -> Iterator[Proposal]:
        yield from self.placed.values()
        yield from self.sent.values()

    @property
    def frames(self) -> int:
        """How many frames (clients' batches of writes) have been forwarded or proposed, but not applied yet."""
        return self.placed_load.frames + self.sent_load.frames

    def place(self, proposal: Proposal, term: int, index: int) -> None:
        """Record the term and index at which a leader has appended an entry."""
        # S13: if another proposal was recorded at this index, it has been overwritten, so fail it.
        self._lose(self.placed.pop(index, None))
        proposal.term = term
        proposal.index = index
        self.placed[index] = proposal
        self.placed_load.add(proposal)

    def send(self, proposal: Proposal) -> None:
        """Remember an entry that is sent to the leader."""
        self.sent[proposal.number] = proposal
        self.sent_load.add(proposal)

    def take_sent(self, number: int) -> Proposal | None:
        """Remove and return the forwarded entry with this serial `number`, if it still awaits the leader's reply."""
        proposal = self.sent.pop(number, None)
        if proposal is not None:
            self.sent_load.remove(proposal)
        return proposal

    def take_applied(self, number: int, data: bytes) -> Proposal | None:
        """Remove and return a forwarded entry that is being applied before the leader has reported its log index.

        If the applied `data` differs from what was forwarded under `number`, fail the forwarded entry and return None.
        """
        proposal = self.take_sent(number)
        if proposal is not None and proposal.data != data:
            self._answer_all(proposal, LOST)
            return None
        return proposal

    def take_placed(self, term: int, index: int, data: bytes) -> Proposal | None:
        """Remove and return the pending proposal whose term, index and bytes match this log entry, or return None."""
        proposal = self.placed.pop(index, None)
        # S13: compare the entry's bytes too. The leader reports the index of a forwarded entry by the entry's serial
        # number. It may have meant another entry with the same number, which this member sent from an earlier data
        # directory (S1).
        if proposal is not None and (proposal.term != term or proposal.data != data):
            self._lose(proposal)
            return None
        if proposal is not None:
            self.placed_load.remove(proposal)
        return proposal

    def writers_of(self, applied: ApplyResult, data: bytes) -> list[tuple[Writer, int]]:
        """Return who sent the writes of the entry being applied, as `(client identity, number of writes)` pairs.

        The list is empty unless this member received those writes from its own clients, and still remembers them.
        """
        if self.applying is not None:
            return [waiter.writer for waiter in self.applying.waiters]
        return self.abandoned.take(applied.number, data)

    def overwritten(self, entries: Iterable[tuple[int, int, object]]) -> None:
        """Fail the proposals that `entries`, just added to this member's log, overwrite with a different term."""
        if self.placed:
            for index, term, _ in entries:
                proposal = self.placed.get(index)
                if proposal is not None and proposal.term != term:
                    self._lose(self.placed.pop(index))

    def term_began(self, term: int) -> None:
        """Fail the pending proposals that were appended in older terms, because an entry of `term` is being applied.

        No entry of an older term can follow that entry in any log.
        """
        for index in [index for index, proposal in self.placed.items() if proposal.term < term]:
            self._lose(self.placed.pop(index))

    def skipped_to(self, index: int) -> None:
        """Fail the proposals up to `index`, which a snapshot has replaced. Their outcomes are unknown here."""
        for skipped in [placed for placed in self.placed if placed <= index]:
            self._lose(self.placed.pop(skipped))

    def lose_applying(self) -> None:
        """Fail the partly applied entry's writes with an unknown outcome, as a snapshot replaces the state."""
        if self.applying is not None:
            self._answer_all(self.applying, LOST)
            self.applying = None

    def lose_sent(self, error: ApiError) -> None:
        """Answer with `error` all forwarded writes for which the leader has not reported an index yet."""
        for number in list(self.sent):
            proposal = self.take_sent(number)
            assert proposal is not None
            self.abandoned.add(proposal)
            self._answer_all(proposal, error)

    def expire(self, now: float, is_leader: bool) -> None:
        """Fail the writes that are past their deadline with an unknown outcome, as they may still be applied (S14)."""
        for proposal in list(self):
            self._answer_all(proposal, _TIMED_OUT, now)
            if proposal.is_answered and not is_leader:
                # A follower stops tracking an entry for which no client waits any more, because the entry may never
                # reach its log. A leader keeps tracking it, so that it counts as pending until it is applied or
                # overwritten.
                self._drop(proposal)

    def forget(self, sink: Sink) -> None:
        """Send no more answers to `sink`. Its writes are still applied."""
        for proposal in self if self.applying is None else (*self, self.applying):
            for waiter in proposal.waiters:
                if waiter.sink is sink:
                    waiter.sink = None

    def answer(
        self, waiter: Waiter, error: ApiError, now: float | None = None, proposal: Proposal | None = None
    ) -> None:
        """Reply with `error` to the unanswered writes of `waiter`, or only to the overdue ones if `now` is given."""
        if waiter.sink is None:
            return
        due = [one for one, deadline in waiter.ids if one != ANSWERED and (now is None or deadline <= now)]
        if due:
            self.failed += len(due)
            if self.slow.clock() - waiter.received_at >= LATE_S:
                self.note_late(waiter, proposal, error)
            for request_id in due:
                self.outbox.reply(waiter.sink, reply_error(request_id, 0, error))
            answered = set(due)
            waiter.ids = [(ANSWERED if one in answered else one, deadline) for one, deadline in waiter.ids]

    def note_late(self, waiter: Waiter, proposal: Proposal | None, error: ApiError | None = None) -> None:
        """Report a frame whose reply is late to the log of slow requests."""
        proposed_at, index = (proposal.proposed_at, proposal.index) if proposal else (0.0, 0)
        self.slow.write_answered(
            waiter.sink,
            waiter.frame,
            waiter.address,
            requests=len(waiter.ids),
            times=(waiter.received_at, proposed_at),
            index=index,
            error=error,
        )

    def _answer_all(self, proposal: Proposal, error: ApiError, now: float | None = None) -> None:
        for waiter in proposal.waiters:
            self.answer(waiter, error, now, proposal)

    def _drop(self, proposal: Proposal) -> None:
        self.abandoned.add(proposal)
        if self.placed.get(proposal.index) is proposal:
            del self.placed[proposal.index]
            self.placed_load.remove(proposal)
        else:
            self.take_sent(proposal.number)

    def _lose(self, proposal: Proposal | None) -> None:
        if proposal is not None:
            self.placed_load.remove(proposal)
            # Remember which clients sent the writes, so that they can still be recorded as the authors. An entry that
            # was overwritten in this member's log may survive in another member's log, and be committed if that member
            # leads next.
            self.abandoned.add(proposal)
            self._answer_all(proposal, LOST)
