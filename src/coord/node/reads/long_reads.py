"""Runs the reads that may take several steps, in turns.

Each collects its reply in memory. So only a few may go on for longer than a turn, and one for each connection. The
others begin again later, as do those whose client has not read its earlier replies.

A count of the disk usage can take seconds. So those of all connections share one slot, and leave the others to ranges.

Users take turns, however many reads each has, and the last slot is kept for a user that has none.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from math import inf
from typing import Final

from attrs import define, field

from coord.limits import RANGES_COLLECTED_MAX, REPLY_BYTES_MAX, REQUESTS_OPEN_PER_CONNECTION
from coord.mvcc.machine import StateMachine
from coord.mvcc.slicing import Steps
from coord.node.core.client_times import COSTLY_S, ClientTimes
from coord.node.core.ports import Sink
from coord.node.core.request import Request
from coord.node.reads.shares import Shares
from coord.node.reads.views import SlicedSink
from coord.protocol.ops import Method

SMALL_RESULT_BYTES: Final = REPLY_BYTES_MAX // REQUESTS_OPEN_PER_CONNECTION
"""Such a result is sent even to a slow client: those of all its open requests are no larger than one reply."""
READS_AT_REVISION: Final = frozenset(map(int, (Method.RANGE, Method.TXN, Method.DISK_USAGE)))
"""S39: these see nothing of a half-applied entry, so they do not wait for it. Leases and the like have no history."""
_SHORT_READ_SLICES: Final = 8
"""A read with no more slices has a small reply. Time does not show that: on a busy machine any read uses up a turn."""
_SCANNED_PER_TURN: Final = 256
"""How many postponed reads a turn checks."""
_DISK_USAGE: Final = int(Method.DISK_USAGE)


@define
class LongReads:
    """Owns the reads that are under way, and those that were postponed."""

    machine: StateMachine
    shares: Shares
    times: ClientTimes
    succeed: Callable[[Request, bytes], None]
    fail: Callable[[Request, Exception], None]
    are_buffers_tight: Callable[[], bool]
    postponed: deque[Request] = field(factory=deque)
    running: dict[str, deque[tuple[Request, Steps[bytes | None]]]] = field(factory=dict)
    """By user, in the order of their turns. No queue is empty."""
    held: list[tuple[Request, Steps[bytes | None]]] = field(factory=list)
    """The reads whose next step waits for the end of a half-applied entry."""
    _long: dict[Sink | None, Request] = field(factory=dict)
    """The reads that go on for longer than a turn, by `_slot_of`."""

    def __len__(self) -> int:
        begun = sum(map(len, (self.held, *self.running.values()))) if self.running or self.held else 0
        return begun + len(self.postponed)

    def __iter__(self) -> Iterator[Request]:
        yield from self.postponed
        yield from (read for reads in (self.held, *self.running.values()) for read, _ in reads)

    @property
    def can_run(self) -> bool:
        """True if a read can go on at once."""
        return bool(self.running) and not self.shares.resting.issuperset(self.running)

    def add(self, read: Request, steps: Steps[bytes | None]) -> None:
        """Queue the steps of a read."""
        read.slices = 0
        self._queue(read, steps)

    def wait_for_client(self, read: Request) -> None:
        """Postpone a read until its client has read its earlier replies."""
        _lift_deadline(read)
        self.postponed.append(read)

    def take_postponed(self) -> Request | None:
        """Return a read that can begin again, or None."""
        for _ in range(min(len(self.postponed), _SCANNED_PER_TURN)):
            read = self.postponed.popleft()
            if read.sink.login.name not in self.shares.resting and self._has_slot(read) and not read.sink.is_slow():
                return read
            self.postponed.append(read)
        return None

    def run(self, clock: Callable[[], float], deadline: float) -> None:
        """Run steps until the turn's time is up. A read that is not done then waits behind the others."""
        now = clock()
        while (taken := self._take_next()) is not None:
            read, steps = taken
            if self.machine.is_applying and read.method not in READS_AT_REVISION:
                self.held.append(taken)
                continue
            has_slot = bool(self._long) and self._leave_slot(read)
            if self._waits_for_buffers(read) if has_slot else _is_slow(read.sink):
                self._postpone(read, steps)
                continue
            sent_bytes = self._advance(read, steps, clock, deadline)
            began, now = now, clock()
            self.shares.charge(read.sink.login.name, now - began, sent_bytes)
            if now - began >= COSTLY_S:
                self.times.add(read.sink, read.method, read.arguments, now - began)
            if sent_bytes:
                self.shares.finish(read.sink.login.name, (other.sink.login.name for other in self))
            if now >= deadline:
                return

    def release_held(self) -> None:
        """Queue the held reads again."""
        for read, steps in self.held:
            self._queue(read, steps)
        self.held.clear()

    def keep(self, stays: Callable[[Request], bool]) -> None:
        """Drop all reads but the chosen ones."""
        self.postponed = deque(filter(stays, self.postponed))
        self.release_held()
        running, self.running = self.running, {}
        for reads in running.values():
            for read, steps in reads:
                if stays(read):
                    self._queue(read, steps)
                    continue
                steps.close()
                self._leave_slot(read)

    def postpone_all(self) -> None:
        """Let all reads begin again, because the state is replaced."""
        self._long.clear()
        self.release_held()
        running, self.running = self.running, {}
        for reads in running.values():
            for read, steps in reads:
                self._postpone(read, steps)

    def _queue(self, read: Request, steps: Steps[bytes | None]) -> None:
        if (user := read.sink.login.name) not in self.running:
            self.running[user] = deque()
        self.running[user].append((read, steps))

    def _take_next(self) -> tuple[Request, Steps[bytes | None]] | None:
        """Take a read of the first user that does not rest. That user then waits behind the others."""
        for user in self.running:
            if user not in self.shares.resting:
                reads = self.running.pop(user)
                taken = reads.popleft()
                if reads:
                    self.running[user] = reads
                return taken
        return None

    def _advance(self, read: Request, steps: Steps[bytes | None], clock: Callable[[], float], deadline: float) -> int:
        """Run a read to its end, or to that of the turn. Return the size of its reply, if it has one now."""
        # S7: the first step pins the revision. A client that was told a later one would go on reading from there, and
        # miss changes.
        read.revision = read.revision or self.machine.revision
        try:
            while True:
                next(steps)
                read.slices += 1
                if clock() >= deadline:
                    self._interrupt(read, steps)
                    break
        except StopIteration as stop:
            if stop.value is not None:
                self.succeed(read, stop.value)
                return len(stop.value)
        except Exception as error:
            self.fail(read, error)
        return 0

    def _leave_slot(self, read: Request) -> bool:
        if had_slot := self._long.get(_slot_of(read)) is read:
            del self._long[_slot_of(read)]
        return had_slot

    def _has_slot(self, read: Request) -> bool:
        user = read.sink.login.name
        has_one = bool(user) and any(other.sink.login.name == user for other in self._long.values())
        is_free = len(self._long) < RANGES_COLLECTED_MAX - has_one and _slot_of(read) not in self._long
        return is_free and not self._waits_for_buffers(read)

    def _waits_for_buffers(self, read: Request) -> bool:
        # etcd's clients get their answers in slices.
        return read.slices > _SHORT_READ_SLICES and not isinstance(read.sink, SlicedSink) and self.are_buffers_tight()

    def _interrupt(self, read: Request, steps: Steps[bytes | None]) -> None:
        _lift_deadline(read)
        if self._has_slot(read):
            self._long[_slot_of(read)] = read
            self._queue(read, steps)
        else:
            self._postpone(read, steps)

    def _postpone(self, read: Request, steps: Steps[bytes | None]) -> None:
        steps.close()
        self.postponed.append(read)


def _slot_of(read: Request) -> Sink | None:
    return None if read.method == _DISK_USAGE else read.sink


def _lift_deadline(read: Request) -> None:
    if isinstance(read.sink, SlicedSink):
        read.deadline = inf  # etcd does not limit the time of a read that has begun. Its client may cancel it.


def _is_slow(sink: Sink) -> bool:
    return not isinstance(sink, SlicedSink) and sink.is_slow()
