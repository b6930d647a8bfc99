"""Runs the reads that may take several steps, in turns.

Each collects its reply in memory. So only a few may go on for longer than a turn, and one for each connection. The
others begin again later, as do those whose client has not read its earlier replies.

A count of the disk usage can take seconds. So those of all connections share one slot, and leave the others to ranges.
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
from coord.node.ports import Sink
from coord.node.reads.views import SlicedSink
from coord.node.request import Request
from coord.protocol.ops import Method

SMALL_RESULT_BYTES: Final = REPLY_BYTES_MAX // REQUESTS_OPEN_PER_CONNECTION
"""Such a result is sent even to a slow client: those of all its open requests are no larger than one reply."""
_SHORT_READ_SLICES: Final = 8
"""A read with no more slices has a small reply. Time does not show that: on a busy machine any read uses up a turn."""
_SCANNED_PER_TURN: Final = 256
"""How many postponed reads a turn checks."""
_DISK_USAGE: Final = int(Method.DISK_USAGE)


@define
class LongReads:
    """Owns the reads that are under way, and those that were postponed."""

    machine: StateMachine
    succeed: Callable[[Request, bytes], None]
    fail: Callable[[Request, Exception], None]
    are_buffers_tight: Callable[[], bool]
    postponed: deque[Request] = field(factory=deque)
    _running: deque[tuple[Request, Steps[bytes | None]]] = field(factory=deque)
    _long: dict[Sink | None, Request] = field(factory=dict)
    """The reads that go on for longer than a turn, by `_slot_of`."""

    def __len__(self) -> int:
        return len(self._running) + len(self.postponed)

    def __iter__(self) -> Iterator[Request]:
        yield from self.postponed
        yield from (read for read, _ in self._running)

    @property
    def is_running(self) -> bool:
        """True if a read can go on at once."""
        return bool(self._running)

    def add(self, read: Request, steps: Steps[bytes | None]) -> None:
        """Queue the steps of a read."""
        read.slices = 0
        self._running.append((read, steps))

    def wait_for_client(self, read: Request) -> None:
        """Postpone a read until its client has read its earlier replies."""
        _lift_deadline(read)
        self.postponed.append(read)

    def take_postponed(self) -> Request | None:
        """Return a read that can begin again, or None."""
        for _ in range(min(len(self.postponed), _SCANNED_PER_TURN)):
            read = self.postponed.popleft()
            if self._has_slot(read) and not read.sink.is_slow():
                return read
            self.postponed.append(read)
        return None

    def run(self, clock: Callable[[], float], deadline: float) -> None:
        """Run steps until the turn's time is up. A read that is not done then waits behind the others."""
        while self._running:
            read, steps = self._running.popleft()
            has_slot = bool(self._long) and self._leave_slot(read)
            if self._waits_for_buffers(read) if has_slot else _is_slow(read.sink):
                self._postpone(read, steps)
                continue
            # S7: the first step pins the revision. A client that was told a later one would go on reading from there,
            # and miss changes.
            read.revision = read.revision or self.machine.revision
            try:
                while True:
                    next(steps)
                    read.slices += 1
                    if clock() >= deadline:
                        self._interrupt(read, steps)
                        return
            except StopIteration as stop:
                if stop.value is not None:
                    self.succeed(read, stop.value)
            except Exception as error:
                self.fail(read, error)
            if clock() >= deadline:
                return

    def keep(self, stays: Callable[[Request], bool]) -> None:
        """Drop all reads but the chosen ones."""
        self.postponed = deque(filter(stays, self.postponed))
        running, self._running = self._running, deque()
        for read, steps in running:
            if stays(read):
                self._running.append((read, steps))
                continue
            steps.close()
            self._leave_slot(read)

    def postpone_all(self) -> None:
        """Let all reads begin again, because the state is replaced."""
        self._long.clear()
        while self._running:
            self._postpone(*self._running.popleft())

    def _leave_slot(self, read: Request) -> bool:
        if had_slot := self._long.get(_slot_of(read)) is read:
            del self._long[_slot_of(read)]
        return had_slot

    def _has_slot(self, read: Request) -> bool:
        is_free = len(self._long) < RANGES_COLLECTED_MAX and _slot_of(read) not in self._long
        return is_free and not self._waits_for_buffers(read)

    def _waits_for_buffers(self, read: Request) -> bool:
        # etcd's clients get their answers in slices.
        return read.slices > _SHORT_READ_SLICES and not isinstance(read.sink, SlicedSink) and self.are_buffers_tight()

    def _interrupt(self, read: Request, steps: Steps[bytes | None]) -> None:
        _lift_deadline(read)
        if self._has_slot(read):
            self._long[_slot_of(read)] = read
            self._running.append((read, steps))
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
