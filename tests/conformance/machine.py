"""The state machine as a server for scenarios, with a backend in memory, but without log, disk or network."""

from __future__ import annotations

from typing import Any

from coord.codec import decode, encode
from coord.errors import ApiError
from coord.mvcc.apply_result import RawEvent
from coord.mvcc.machine import StateMachine
from coord.mvcc.slicing import run
from coord.protocol.entries import Frame, WritesHeader, encode_writes
from coord.protocol.ops import Op, Resolved
from coord.protocol.ranges import parse_range
from simulators.stores.memory_backend import MemoryBackend
from tests.conformance import wire
from tests.conformance.vocabulary import Alarm, Happened, KeepAlive, Leases, Range, Refused, Request, TimeToLive, Txn

LEASE_FLOOR_S = 2
MAX_TXN_OPS = 128


class MachineDriver:
    """Applies each write as a log entry of its own. No time passes, so leases always have their full TTL left.

    `received` holds the events of all entries, as open watches would have received them.
    """

    def __init__(self) -> None:
        self._backend = MemoryBackend()
        self._machine = StateMachine(self._backend)
        self._index = 0
        self._lease = 10**12
        self.received: list[Happened] = []

    def revision(self) -> int:
        """Return the store's current revision."""
        return self._machine.revision

    @property
    def compact_revision(self) -> int:
        """Return the lowest revision that can be read."""
        return self._machine.compact_revision

    def call(self, request: Request) -> Any:
        """Return the reply to a bound request, or `Refused` for an error."""
        try:
            write = wire.write_of(request)
            revision, result = self._read(request) if write is None else self._write(*write)
        except ApiError as error:
            return Refused(error.code, error.text)
        return wire.reply_of(request, revision, result)

    def end_row(self) -> None:
        """Nothing to close."""

    def history(self, first: int) -> list[Happened]:
        """Return the events from revision `first` on, as a watch receives them. `first` must not be compacted."""
        machine = self._machine
        return [self._happened(event) for _, events in machine.history(first, machine.revision) for event in events]

    def restart(self) -> None:
        """Load a new machine from the backend, as a restarted node does."""
        self._machine.flush_rows()
        self._machine = StateMachine(self._backend)
        for _ in self._machine.load():
            pass

    def _happened(self, event: RawEvent) -> Happened:
        _, kind, record, previous = event
        before = None if previous is None else decode(self._backend.read(*previous))
        return wire.event([kind, decode(record), before])

    def _write(self, op: Op, arguments: list[Any]) -> tuple[int, Any]:
        resolved: dict[int, tuple[Any, ...]] = {}
        if op is Op.LEASE_GRANT:
            ttl, lease = arguments
            self._lease += 1
            resolved[0] = (int(Resolved.LEASE), lease or self._lease, max(ttl, LEASE_FLOOR_S))
        frame = Frame(0, 0, "", resolved, encode([[0, int(op), None, arguments]]))
        entry = encode_writes(WritesHeader(1, self._index, MAX_TXN_OPS), [frame])
        self._index += 1
        applied = self._machine.apply(self._index, 1, entry)
        for _, events in applied.events:
            self.received += map(self._happened, events)
        if applied.compacted:
            for dead in self._machine.compaction_steps():
                self._backend.remove(dead)
        revision, is_done, payload = applied.answers[0]
        if not is_done:
            raise ApiError.from_wire(decode(b"\x82" + payload)[1])
        return revision, decode(payload)

    def _read(self, request: Request) -> tuple[int, Any]:
        machine = self._machine
        match request:
            case Range():
                records, more, count = run(machine.range(parse_range(wire.arguments_of(request))))
                result: Any = [[decode(record) for record in records], more, count]
            case Txn():
                answer, _ = machine.read_txn(wire.arguments_of(request), MAX_TXN_OPS)
                result = decode(run(answer()))
            case TimeToLive(lease, keys):
                granted = machine.lease_ttl(lease)
                result = [lease, granted or -1, granted, machine.lease_keys(lease) if keys else []]
            case KeepAlive(lease):
                result = [[lease, machine.lease_ttl(lease)]]
            case Leases():
                result = [lease for lease, _ in machine.leases()]
            case Alarm():
                result = sorted(machine.alarms)
            case _:
                raise TypeError(f"no read: {request!r}")
        return machine.revision, result
