"""Runs the reads that may take several steps, interleaving them over turns of the main loop.

Each such read builds its reply in memory. So a read needs one of a few slots to continue beyond one turn, and each
connection gets at most one slot. Reads without a slot are restarted later, as are reads whose client has not consumed
its earlier replies.

Computing the disk usage can take seconds. So all such requests share a single slot, which leaves the others for ranges.

Users are served round-robin, however many reads each has, and the last slot is reserved for a user that has none.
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
"""Results up to this size are sent even to a slow client.

Even if all its open requests have such a result, they add up to no more than one reply of the maximum size."""
READS_AT_REVISION: Final = frozenset(map(int, (Method.RANGE, Method.TXN, Method.DISK_USAGE)))
"""S39: the methods that read at a fixed revision, and so need not wait for a partly applied entry.

Other reads, such as those of leases, must wait, because their data is not versioned."""
_SHORT_READ_SLICES: Final = 8
"""A read that has taken at most this many slices is assumed to have a small reply.

Elapsed time would be a poor measure, because on a busy machine any read can use up a turn."""
_SCANNED_PER_TURN: Final = 256
"""The most postponed reads that one turn examines when it looks for a read to restart."""
_DISK_USAGE: Final = int(Method.DISK_USAGE)


@define
class LongReads:
    """Schedules the multi-step reads that are running, and those that were postponed to be restarted later."""

    machine: StateMachine
    shares: Shares
    times: ClientTimes
    succeed: Callable[[Request, bytes], None]
    fail: Callable[[Request, Exception], None]
    are_buffers_tight: Callable[[], bool]
    postponed: deque[Request] = field(factory=deque)
    running: dict[str, deque[tuple[Request, Steps[bytes | None]]]] = field(factory=dict)
    """The running reads of each user. The dict's order is the round-robin order of the users. No queue is empty."""
    held: list[tuple[Request, Steps[bytes | None]]] = field(factory=list)
    """The reads that cannot take their next step until a partly applied entry is finished."""
    _long: dict[Sink | None, Request] = field(factory=dict)
    """The reads that occupy the few slots for running longer than one turn of the main loop. They are keyed by
    connection, since each gets at most one slot. All disk usage requests share the key None."""

    def __len__(self) -> int:
        begun = sum(map(len, (self.held, *self.running.values()))) if self.running or self.held else 0
        return begun + len(self.postponed)

    def __iter__(self) -> Iterator[Request]:
        yield from self.postponed
        yield from (read for reads in (self.held, *self.running.values()) for read, _ in reads)

    @property
    def can_run(self) -> bool:
        """True if some running read can continue now, because its user is not being throttled."""
        return bool(self.running) and not self.shares.resting.issuperset(self.running)

    def add(self, read: Request, steps: Steps[bytes | None]) -> None:
        """Queue a multi-step read. `steps` is the generator that computes its result."""
        read.slices = 0
        self._queue(read, steps)

    def wait_for_client(self, read: Request) -> None:
        """Postpone a read until its client has read its earlier replies."""
        _lift_deadline(read)
        self.postponed.append(read)

    def take_postponed(self) -> Request | None:
        """Remove and return a postponed read that can be restarted now, or return None."""
        for _ in range(min(len(self.postponed), _SCANNED_PER_TURN)):
            read = self.postponed.popleft()
            if read.sink.login.name not in self.shares.resting and self._has_slot(read) and not read.sink.is_slow():
                return read
            self.postponed.append(read)
        return None

    def run(self, clock: Callable[[], float], deadline: float) -> None:
        """Run reads until `deadline`. An unfinished read goes to the back of the queue."""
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
        """Requeue the reads that were waiting for a partly applied entry to finish."""
        for read, steps in self.held:
            self._queue(read, steps)
        self.held.clear()

    def keep(self, stays: Callable[[Request], bool]) -> None:
        """Drop every read for which `stays` returns False."""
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
        """Abort all running reads and restart them later, because a snapshot is replacing the state."""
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
        """Remove and return the next read to run, going round-robin over the users that are not throttled."""
        for user in self.running:
            if user not in self.shares.resting:
                reads = self.running.pop(user)
                taken = reads.popleft()
                if reads:
                    self.running[user] = reads
                return taken
        return None

    def _advance(self, read: Request, steps: Steps[bytes | None], clock: Callable[[], float], deadline: float) -> int:
        """Run a read until it finishes or `deadline` passes. Return the size of its reply, or 0 if it sent none."""
        # S7: the first step pins the revision that is read, so the reply must report that revision. A client that was
        # told a later one would continue from there, and miss the changes in between.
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
        # A read with a large reply waits while the clients' send buffers are short of memory. etcd's clients
        # (`SlicedSink`) are exempt, because their large replies are sent in slices and need little buffer space.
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
        read.deadline = inf  # As in etcd, a read that has started has no time limit. Its client may cancel it.


def _is_slow(sink: Sink) -> bool:
    return not isinstance(sink, SlicedSink) and sink.is_slow()
