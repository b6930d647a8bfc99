from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from coord.codec import decode, encode
from coord.mvcc.machine import StateMachine
from coord.node.leases.lease_reaper import LeaseReaper
from coord.node.leases.lessor import Lessor
from coord.observe.log import RecordingLog
from coord.protocol.entries import NOTHING, Frame, WritesHeader, decode_entry, encode_writes
from coord.protocol.ops import EntryKind, Op, Resolved
from simulators.stores.memory_backend import MemoryBackend
from tests.node.fake_context import fake_context


class LessorRig:
    """A lessor with lease 7. The test sets its term, its ReadIndex rounds and its time."""

    def __init__(self, ttl_s: int = 5) -> None:
        self.term = 3
        self.now = 100.0
        self.rounds: list[Callable[[], None]] = []
        self.proposed: list[bytes] = []
        self.has_capacity = True
        self.commits: Any = SimpleNamespace(confirm=lambda: True)
        self.machine = StateMachine(MemoryBackend())
        self.start(0.1)
        self.grant(7, ttl_s)

    def start(self, interval_s: float) -> None:
        """Make the lessor of a new process."""
        self.lessor = Lessor(
            fake_context(
                raft=self, heartbeat_s=interval_s, machine=self.machine, clock=lambda: self.now, log=RecordingLog()
            ),
            term=lambda: self.term,
            interval_s=interval_s,
            wall_clock=lambda: self.now,
            commits=self.commits,
        )
        self.lessor.leadership.propose = self.propose

    def promote(self) -> None:
        self.lessor.promote()
        self.reaper = LeaseReaper(self.lessor.context, self.lessor, lambda resume, deadline: self.rounds.append(resume))

    def propose(self, entry: bytes) -> bool:
        if self.has_capacity:
            self.proposed.append(entry)
        return self.has_capacity

    def grant(self, first: int, ttl_s: int, count: int = 1) -> None:
        resolved = {place: (int(Resolved.LEASE), first + place, ttl_s) for place in range(count)}
        writes = [[0, int(Op.LEASE_GRANT), None, [ttl_s]]] * count
        self.apply(encode_writes(WritesHeader(1, 1, 128), [Frame(0, 0, "", resolved, encode(writes))]))

    def revoke(self, lease: int) -> None:
        body = encode([[0, int(Op.LEASE_REVOKE), None, [lease]]])
        self.apply(encode_writes(WritesHeader(1, 1, 128), [Frame(0, 0, "", NOTHING, body)]))

    def apply(self, entry: bytes, term: int | None = None) -> None:
        index = self.machine.applied_index + 1
        self.lessor.on_applied(self.machine.apply(index, self.term if term is None else term, entry))

    def commit(self) -> None:
        """Apply all proposed entries."""
        proposed, self.proposed = self.proposed, []
        for entry in proposed:
            self.apply(entry)

    def bodies(self, kind: EntryKind) -> list[Any]:
        decoded = [decode_entry(entry) for entry in self.proposed]
        return [decode(body) for one, _, body in decoded if one == kind]

    def expired(self) -> list[list[int]]:
        return [leases for _, _, leases in self.bodies(EntryKind.EXPIRY)]

    def checkpointed(self) -> list[list[list[int]]]:
        return [checkpoints for _, _, checkpoints in self.bodies(EntryKind.CHECKPOINT)]

    def wait(self, seconds: float) -> None:
        for _ in range(round(seconds * 10)):
            self.now += 0.1
            self.reaper.tick()
