"""Tracks which clients wait for which entry.

An entry holds frames of one or more clients, and all of them wait for it. On its way to the leader it is *sent*, and
known by the number in its header, which is never used twice. Once a leader has appended it, it is *placed*, and known
by its term and index alone (S13).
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
"""Replaces a request id that is answered. A client's id is never negative."""
_TIMED_OUT = OutcomeUnknown("etcdserver: request timed out: the write may still be applied")
LOST: Final = OutcomeUnknown("etcdserver: leader changed: another entry took this one's place")


Waiting = list[tuple[int, float]] | IdRun
"""`(request id, deadline)` of each write of a frame. `ANSWERED` replaces an id that is answered."""


@define(eq=False)
class Waiter:
    """A client's frame of writes that has not been answered. `number` rises with each frame of this member."""

    number: int
    sink: Sink | None
    ids: Waiting
    frame: Frame
    address: str = ""
    """The client's address. It may disconnect before the answer."""
    copied_bytes: int = 0
    copied_bytes_max: int = 0
    """What its puts with `ignore_value` copy, probably and at most (`copy_limiter.py`)."""
    received_at: float = 0.0
    writer: tuple[Writer, int] = (("", "", ""), 0)
    """The client and the count of its writes, for the record of authors. `sink` may be gone when they are applied."""

    @property
    def is_answered(self) -> bool:
        """True if nobody waits any more. The writes may still be applied."""
        return self.sink is None or all(request_id == ANSWERED for request_id, _ in self.ids)

    @property
    def is_registration(self) -> bool:
        """True if the frame registers a client."""
        return self.frame.decoded is not None and registers(self.frame.decoded)

    def drop_decoded(self) -> None:
        """Keep only the bytes of the frame, until `decoded_frame`. Its objects can take thirty times as much (S39)."""
        if len(self.ids) > 1 or not self.is_registration:
            self.frame = self.frame._replace(decoded=None)

    def decoded_frame(self) -> Frame:
        """Return the frame with its decoded body."""
        if self.frame.decoded is None:
            self.frame = self.frame._replace(decoded=decode_trusted(self.frame.body))
        return self.frame


@define(eq=False)
class Proposal:
    """An entry that is not applied yet, and who waits for it, in the order of its frames."""

    waiters: Sequence[Waiter]
    header: WritesHeader
    data: bytes
    proposed_at: float = 0.0
    term: int = 0
    index: int = 0

    @property
    def number(self) -> int:
        """Identifies the entry until it has a place in the log."""
        return self.header.number

    @property
    def decoded(self) -> tuple[int, WritesHeader, list[Frame]]:
        """The decoded form of `data`, so that apply need not decode it."""
        return int(EntryKind.WRITES), self.header, [waiter.decoded_frame() for waiter in self.waiters]

    @property
    def is_answered(self) -> bool:
        """True if nobody waits any more. The writes may still be applied."""
        return all(waiter.is_answered for waiter in self.waiters)


@define
class Load:
    """The size of a set of proposals."""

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
    """Remembers who wrote the entries that this member no longer waits for.

    A follower gives an entry up when its clients have left or timed out, or when the link to the leader breaks. The
    entry may be committed all the same, and its revisions should have their authors.
    """

    _entries: dict[int, tuple[int, list[tuple[Writer, int]]]] = field(factory=dict)
    """The checksum and the writers of each entry by its number, the oldest first."""
    _frames: int = 0

    def add(self, proposal: Proposal) -> None:
        """Remember a proposal that was given up."""
        self._entries[proposal.number] = crc32c(proposal.data), [waiter.writer for waiter in proposal.waiters]
        self._frames += len(proposal.waiters)
        while self._frames > ABANDONED_FRAMES_MAX:
            self._frames -= len(self._entries.pop(next(iter(self._entries)))[1])

    def take(self, number: int, data: bytes) -> list[tuple[Writer, int]]:
        """Return the writers of this entry, or none."""
        # S13: other members use the same numbers, and so may have an earlier data directory of this one.
        if number not in self._entries or self._entries[number][0] != crc32c(data):
            return []
        _, writers = self._entries.pop(number)
        self._frames -= len(writers)
        return writers


@define
class Waiters:
    """All entries in flight. Each is in `placed` or in `sent`."""

    outbox: Outbox
    slow: SlowRequests
    placed: dict[int, Proposal] = field(factory=dict)
    sent: dict[int, Proposal] = field(factory=dict)
    placed_load: Load = field(factory=Load)
    sent_load: Load = field(factory=Load)
    abandoned: Abandoned = field(factory=Abandoned)
    applying: Proposal | None = None
    """The one that is half applied. Its outcome is certain, so its clients get that even after their deadline."""
    failed: int = 0
    """How many writes were answered without an outcome."""

    def __iter__(self) -> Iterator[Proposal]:
        yield from self.placed.values()
        yield from self.sent.values()

    @property
    def frames(self) -> int:
        """How many frames are in flight."""
        return self.placed_load.frames + self.sent_load.frames

    def place(self, proposal: Proposal, term: int, index: int) -> None:
        """Remember where an entry stands in the log of the leader of `term`."""
        # S13: another entry that was known at this index has been overwritten.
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
        """Remove and return an entry that was sent."""
        proposal = self.sent.pop(number, None)
        if proposal is not None:
            self.sent_load.remove(proposal)
        return proposal

    def take_applied(self, number: int, data: bytes) -> Proposal | None:
        """Remove and return an entry that was sent, and is applied here before the leader said where it is."""
        proposal = self.take_sent(number)
        if proposal is not None and proposal.data != data:
            self._answer_all(proposal, LOST)
            return None
        return proposal

    def take_placed(self, term: int, index: int, data: bytes) -> Proposal | None:
        """Remove and return the proposal of exactly this entry, if there is one."""
        proposal = self.placed.pop(index, None)
        # S13: another member said where the entry is. It may have meant an entry with the same number from an earlier
        # data directory of this member (S1). So the applied entry itself is compared.
        if proposal is not None and (proposal.term != term or proposal.data != data):
            self._lose(proposal)
            return None
        if proposal is not None:
            self.placed_load.remove(proposal)
        return proposal

    def writers_of(self, applied: ApplyResult, data: bytes) -> list[tuple[Writer, int]]:
        """Return `Waiter.writer` for each frame of the entry that is being applied, if this member took its writes."""
        if self.applying is not None:
            return [waiter.writer for waiter in self.applying.waiters]
        return self.abandoned.take(applied.number, data)

    def overwritten(self, entries: Iterable[tuple[int, int, object]]) -> None:
        """Learn that the entries `(index, term, …)` are now in this member's log."""
        if self.placed:
            for index, term, _ in entries:
                proposal = self.placed.get(index)
                if proposal is not None and proposal.term != term:
                    self._lose(self.placed.pop(index))

    def term_began(self, term: int) -> None:
        """Learn that an entry of a new term is applied. No entry of an older term can follow it in any log."""
        for index in [index for index, proposal in self.placed.items() if proposal.term < term]:
            self._lose(self.placed.pop(index))

    def skipped_to(self, index: int) -> None:
        """Learn that a snapshot replaced all entries up to `index`. Their answers are not known here."""
        for skipped in [placed for placed in self.placed if placed <= index]:
            self._lose(self.placed.pop(skipped))

    def lose_applying(self) -> None:
        """Learn that a snapshot replaces the entry that is half applied. Its answers are not known here."""
        if self.applying is not None:
            self._answer_all(self.applying, LOST)
            self.applying = None

    def lose_sent(self, error: ApiError) -> None:
        """Answer everything that was sent and has no place with `error`."""
        for number in list(self.sent):
            proposal = self.take_sent(number)
            assert proposal is not None
            self.abandoned.add(proposal)
            self._answer_all(proposal, error)

    def expire(self, now: float, is_leader: bool) -> None:
        """Answer writes past their deadline. They may still be applied (S14)."""
        for proposal in list(self):
            self._answer_all(proposal, _TIMED_OUT, now)
            if proposal.is_answered and not is_leader:
                # An entry of another leader's log may never come. A leader's own entries stay: they count as pending
                # until they are applied or overwritten.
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
        """Answer all open requests of `waiter` with `error`, or only those past their deadline at `now`."""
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
        """Report a frame whose answer is late."""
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
            # An entry that was overwritten here can still be in another log, whose member may lead next.
            self.abandoned.add(proposal)
            self._answer_all(proposal, LOST)
