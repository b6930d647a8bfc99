"""Checks that every vote, acknowledgement and commit would survive a power failure.

If a member sends an acknowledgement before its sync, a crash can lose data that others already rely on (law 2, I7).
Without this check, only a crash at exactly that moment would reveal the bug. So at each acknowledgement, vote and
commit, the checker reads what the disks would hold after the worst power failure of all members at once. It does not
trust any node's in-memory state.

- A vote, or an acknowledgement of entries, must be on the member's own disk.
- A committed entry, and so each write that is answered, must be on the disks of a quorum.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, Protocol

from attrs import define, field

from coord.errors import DecodeError, NotDurable
from coord.limits import WAL_BLOCK_BYTES
from coord.protocol.ops import PEER_SUBPROTOCOL
from coord.protocol.peer.frames import decode_frame
from coord.protocol.peer.messages import AppendReply, VoteReply
from coord.raft.types import Configuration, HardState
from coord.testing.sim.disk import SimDisk
from coord.transport.link import Link
from coord.wal.batch import Batch, read_batch
from coord.wal.segment import read_header, segment_number

_WAL: Final = Path("/data/wal")


@define(eq=False)
class DurableLog:
    """The log that a disk would hold after the worst power failure; `catch_up` brings it up to date."""

    disk: SimDisk
    last_index: int = 0
    hard_state: HardState = field(factory=HardState)
    _terms: dict[int, int] = field(factory=dict)
    _start_index: int = 0
    """Entries up to this index are in the store."""
    _segment: int = 0
    _batch: int = 0
    _parsed: bytes = b""
    """The prefix of the newest WAL segment that has been parsed already. It is skipped next time if it is unchanged."""

    def catch_up(self) -> None:
        """Read what has become durable since the last call."""
        for name, data in self.disk.durable_files(_WAL).items():
            if (number := segment_number(name)) is None or number < self._segment:
                continue
            header = read_header(name, data[:WAL_BLOCK_BYTES], len(data))
            if number > self._segment:
                self._segment = number
                self.hard_state = header.hard_state
                if header.previous_batch != self._batch:
                    # Some WAL segments were deleted before this checker read them. A segment is deleted only after the
                    # store has its entries (S4), so count those as durable.
                    self._start_at(header.last_index)
                    self._batch = header.previous_batch
            end = len(self._parsed) if self._parsed and data.startswith(self._parsed) else WAL_BLOCK_BYTES
            while (batch := read_batch(memoryview(data), end, header.salt, number)) is not None:
                end += batch.blocks_bytes
                if batch.number > self._batch:
                    assert batch.number == self._batch + 1, f"{name} has batch {batch.number} after {self._batch}"
                    self._add_batch(batch)
            self._parsed = data[:end]

    def holds(self, index: int, term: int) -> bool:
        """Return whether the entry with this index and term is durable on this disk."""
        return index <= self._start_index or self._terms.get(index) == term

    def _add_batch(self, batch: Batch) -> None:
        self._batch = batch.number
        self.hard_state = batch.hard_state
        if batch.snapshot is not None and not batch.snapshot.keeps_log:
            self._start_at(batch.snapshot.index)
        for index, term, _ in batch.entries:
            self._terms[index] = term
        if batch.entries:
            for index in range(batch.entries[-1][0] + 1, self.last_index + 1):
                self._terms.pop(index, None)
            self.last_index = batch.entries[-1][0]

    def _start_at(self, index: int) -> None:
        self.last_index = self._start_index = index
        self._terms.clear()


class Machine(Protocol):
    """What the checker needs from a member's machine."""

    name: str
    is_wiped: bool

    @property
    def disk(self) -> SimDisk:
        """The machine's current disk."""

    @property
    def disks_before_rollback(self) -> Sequence[SimDisk]:
        """The disks that the machine had just before each simulated rollback to an older copy."""

    @property
    def member_id(self) -> int:
        """The member id that is stored in this machine's data directory."""


@define(eq=False)
class DurabilityChecker:
    """Checks that members' votes, acknowledgements and commits are on disk, and raises at the first one that is not."""

    checked: int = 0
    """How often a disk's durable log was inspected: once for each acknowledgement or vote, and once per disk for each
    commit."""
    _logs: dict[SimDisk, DurableLog] = field(factory=dict)

    def sent(self, machine: Machine, link: Link, frame: bytes) -> None:
        """Check a message that leaves a member. Raises `NotDurable`."""
        if link.subprotocol != PEER_SUBPROTOCOL:
            return
        try:
            messages = decode_frame(frame)
        except DecodeError:
            # Frames that do not decode as Raft messages are hellos or snapshot chunks, and need no check.
            return
        for message in messages:
            if isinstance(message, AppendReply) and not message.is_rejected:
                log = self._log(machine)
                if message.index > log.last_index or message.term > log.hard_state.term:
                    raise NotDurable(
                        f"{machine.name} acknowledged entries that are not on its disk: it acknowledged up to index "
                        f"{message.index} in term {message.term}, but its disk has index {log.last_index} in term "
                        f"{log.hard_state.term}"
                    )
            elif isinstance(message, VoteReply) and not message.is_pre and not message.refusal:
                state = self._log(machine).hard_state
                if (state.term, state.vote) != (message.term, message.to) and state.term <= message.term:
                    raise NotDurable(
                        f"{machine.name} voted for {message.to:x} in term {message.term} before saving the vote: its "
                        f"disk has {state}"
                    )

    def committed(self, machines: Iterable[Machine], configuration: Configuration, index: int, term: int) -> None:
        """Check that a newly committed entry is durable on a quorum of disks. Raises `NotDurable`."""
        # Assume that members whose disk is wiped or gone had the entry. Their disks cannot be checked, and durability
        # is not promised for them, but they may have been part of the quorum.
        gone = configuration.members - {machine.member_id for machine in machines if not machine.is_wiped}
        # A member whose disk was rolled back also counts if its disk had the entry before the rollback.
        holders = {
            machine.member_id
            for machine in machines
            if not machine.is_wiped
            and any(self._log_of(disk).holds(index, term) for disk in (machine.disk, *machine.disks_before_rollback))
        }
        if not configuration.has_quorum(holders | gone):
            raise NotDurable(
                f"entry {index} of term {term} was committed before a quorum had it on disk: of the voters' disks, "
                "only those of "
                f"{', '.join(machine.name for machine in machines if machine.member_id in holders) or 'nobody'} have "
                "it"
            )

    def _log(self, machine: Machine) -> DurableLog:
        return self._log_of(machine.disk)

    def _log_of(self, disk: SimDisk) -> DurableLog:
        self.checked += 1
        log = self._logs.get(disk)
        if log is None:
            log = self._logs[disk] = DurableLog(disk)
        log.catch_up()
        return log
