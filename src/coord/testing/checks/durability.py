"""Checks that what members say of their logs would survive a power failure.

Law 2, I7: if an acknowledgement leaves before its sync, a crash can take back what others already count on. Without
this check, only a crash in that very moment would show the bug. At each acknowledgement, vote and commit, it reads what
the disks would hold after the worst power failure of all members at once. It asks no node what it believes.

    a vote, an acknowledgement of entries:   the member's own disk must have it
    a commit, and so each answer to a write: the disks of a quorum must have the entry
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, Protocol

from attrs import define, field

from coord.errors import DecodeError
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


class NotDurable(AssertionError):
    """A member said what its disk, or the disks of a quorum, would not confirm after a power failure."""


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
    """The part of the last segment that was read. It is not parsed again while it stays the same."""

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
                    # The segments in between were released before they were read here: the store has their entries
                    # (S4).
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
        """Return whether it has this entry."""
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
        """Its present disk."""

    @property
    def disks_before_rollback(self) -> Sequence[SimDisk]:
        """Its disks as they were before each rollback."""

    @property
    def member_id(self) -> int:
        """The member id on its disk."""


@define(eq=False)
class DurabilityChecker:
    """Checks what members say, and raises at the first violation; see the module's docstring."""

    checked: int = 0
    """The number of acknowledgements, votes and commits that were checked."""
    _logs: dict[SimDisk, DurableLog] = field(factory=dict)

    def sent(self, machine: Machine, link: Link, frame: bytes) -> None:
        """Check a message that leaves a member. Raises `NotDurable`."""
        if link.subprotocol != PEER_SUBPROTOCOL:
            return
        try:
            messages = decode_frame(frame)
        except DecodeError:
            # This is a hello, or a chunk of a snapshot.
            return
        for message in messages:
            if isinstance(message, AppendReply) and not message.is_rejected:
                log = self._log(machine)
                if message.index > log.last_index or message.term > log.hard_state.term:
                    raise NotDurable(
                        f"{machine.name} acknowledges all up to {message.index} in term {message.term}: "
                        f"its disk has {log.last_index} in term {log.hard_state.term}"
                    )
            elif isinstance(message, VoteReply) and not message.is_pre and not message.refusal:
                state = self._log(machine).hard_state
                if (state.term, state.vote) != (message.term, message.to) and state.term <= message.term:
                    raise NotDurable(
                        f"{machine.name} votes for {message.to:x} in term {message.term}: its disk has {state}"
                    )

    def committed(self, machines: Iterable[Machine], configuration: Configuration, index: int, term: int) -> None:
        """Check an entry when the first member learns that it is committed. Raises `NotDurable`."""
        # A wiped disk cannot be checked, and no promise covers it. But its member may have been counted.
        gone = configuration.members - {machine.member_id for machine in machines if not machine.is_wiped}
        # A rolled-back disk counts with what it had before.
        holders = {
            machine.member_id
            for machine in machines
            if not machine.is_wiped
            and any(self._log_of(disk).holds(index, term) for disk in (machine.disk, *machine.disks_before_rollback))
        }
        if not configuration.has_quorum(holders | gone):
            raise NotDurable(
                f"entry {index} of term {term} is committed: of the voters' disks, only those of "
                f"{', '.join(machine.name for machine in machines if machine.member_id in holders) or 'nobody'} have it"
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
