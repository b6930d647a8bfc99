"""Reads the sockets of all links in one Trio task.

If each socket had its own task, every message would cost a step of that task and a system call to register the socket
again. Here, all sockets stay registered in the poller's own `epoll`. Trio waits only for that, and messages are handled
by plain function calls. In a node, the completions of worker threads arrive in the same way.
"""

from __future__ import annotations

import os
import select
import threading
from collections import deque
from collections.abc import Callable
from time import monotonic
from typing import Final

import trio
from attrs import define

from coord.runtime.busy_poll import BUSY_POLL_S, DISPLACED_S, SHARED_POLLS, SHARED_S, BusyPoll
from coord.runtime.shared_tasks import spawn

SOCKETS_PER_PASS: Final = 128
"""How many sockets are read before other tasks run. Next time, the kernel reports the others first."""
TASKS_AT_ONCE: Final = 64
"""If this many tasks were woken, they run before more is read. Their messages are then sent earlier, and the other side
can work meanwhile."""
LINGER_S: Final = 0.005
"""How long the poller waits by itself for the next message, if the last one did not take longer. It covers a sync of a
network disk, and a caller's round trip on a slow processor."""
RUN_S_MAX: Final = 0.01
"""The longest time without returning to Trio."""


@define(eq=False)
class _Reader:
    """A task that waits while the events of its socket are handled for it."""

    task: trio.lowlevel.Task
    on_readable: Callable[[], None]
    error: BaseException | None = None


class _Runnable(trio.abc.Instrument):
    """The tasks that wait for their step. Trio's statistics cost more, and leave out those of the current pass."""

    def __init__(self) -> None:
        self.tasks: set[trio.lowlevel.Task] = set()

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        self.tasks.add(task)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.tasks.discard(task)


class Poller:
    """Handles the events of all sockets that have a reader."""

    __slots__ = (
        "_after_reading",
        "_calls",
        "_calls_fd",
        "_calls_lock",
        "_is_reading",
        "_last_event_at",
        "_left",
        "_lingers_until",
        "_poll",
        "_readers",
        "_runnable",
        "busy_poll",
        "thread_jobs",
    )

    def __init__(self) -> None:
        self._poll = select.epoll()
        self._readers: dict[int, _Reader] = {}
        self._is_reading = False
        self._after_reading: list[Callable[[], None]] = []
        self._runnable: _Runnable | None = None
        """None unless the poller may linger."""
        self._lingers_until: float | None = None
        self._last_event_at = 0.0
        self._calls: deque[Callable[[], None]] = deque()
        self._calls_fd = -1
        self._calls_lock = threading.Lock()
        """Without it, a thread could write to the number of `_calls_fd` when another file has got it."""
        self.thread_jobs = 0
        """How many jobs run on threads for this thread."""
        self.busy_poll = BusyPoll()

        self._left: list[tuple[int, int]] = []

    async def run_reader(self, fd: int, on_readable: Callable[[], None]) -> None:
        """Call `on_readable` whenever the socket is readable or broken, until `stop_reader`.

        If it raises an error, this call ends and raises it too. Other sockets are not affected.
        """
        self._poll.register(fd, select.EPOLLIN)
        reader = self._readers[fd] = _Reader(trio.lowlevel.current_task(), on_readable)

        def abort(_: object) -> trio.lowlevel.Abort:
            self._forget(fd)
            return trio.lowlevel.Abort.SUCCEEDED

        try:
            await trio.lowlevel.wait_task_rescheduled(abort)
        finally:
            if reader.error is not None:
                try:
                    raise reader.error
                finally:
                    # Its traceback has this frame, and the message. The cycle would keep that until a full collection.
                    reader.error = None

    def stop_reader(self, fd: int) -> None:
        """End `run_reader` for this socket, if it is running.

        Call this before closing the socket. Its number can be reused at once, and a forked process can keep the socket
        in the `epoll`.
        """
        reader = self._forget(fd)
        if reader is not None:
            trio.lowlevel.reschedule(reader.task)

    def _forget(self, fd: int) -> _Reader | None:
        reader = self._readers.pop(fd, None)
        if reader is not None:
            self._poll.unregister(fd)
        return reader

    def after_reading(self, call: Callable[[], None]) -> bool:
        """Run `call` after all sockets of this pass are read. Return False if nothing is being read.

        `call` must not raise.
        """
        if self._is_reading:
            self._after_reading.append(call)
        return self._is_reading

    async def run(self) -> None:
        """The poller's task."""
        poll = self._poll
        try:
            while True:
                await trio.lowlevel.wait_readable(poll.fileno())
                # First handle what was left. The poll would begin with the same sockets each time.
                found = self._left or poll.poll(0, SOCKETS_PER_PASS)
                self._lingers_until = None
                while found:
                    # The end of a sync is no third side of an exchange.
                    if found != [(self._calls_fd, select.EPOLLIN)]:
                        self.busy_poll.found(found)
                    self._left = self._read(found)
                    found = self._linger()
        finally:
            poll.close()
            with self._calls_lock:
                if self._calls_fd >= 0:
                    os.close(self._calls_fd)
                self._calls_fd = -1
            self._run_calls()

    def _read(self, found: list[tuple[int, int]]) -> list[tuple[int, int]]:
        """Handle the events, and then the calls that wait for that. Return what is left for the next pass."""
        readers = self._readers
        # A node lingers, and has no tasks that wait for messages.
        wakes_tasks = self._runnable is None
        left: list[tuple[int, int]] = []
        self._is_reading = True
        for count, (fd, _) in enumerate(found, 1):
            # An earlier handler may have closed this socket. If its number is in use again, there is just nothing to
            # read.
            reader = readers.get(fd)
            if fd == self._calls_fd:
                self._run_calls()
            elif reader is not None:
                try:
                    reader.on_readable()
                except BaseException as error:
                    reader.error = error
                    if readers.get(fd) is reader:
                        self.stop_reader(fd)
            # This check costs as much as a message. So it is done only after 1, 2, 4, 8, … messages.
            if wakes_tasks and not count & (count - 1) and count < len(found) and _are_many_tasks_runnable():
                left = found[count:]
                break
        self._is_reading = False
        calls, self._after_reading = self._after_reading, []
        for call in calls:
            call()
        return left

    # ---- waiting without Trio

    def let_linger(self) -> None:
        """Let the poller wait in its own poll for the next message, while there is nothing else to do.

        This is for programs such as a node, where other things that Trio waits for may be `RUN_S_MAX` late. Other
        threads should use `call_soon`.
        """
        self._runnable = _Runnable()
        trio.lowlevel.add_instrument(self._runnable)
        self.accept_calls()

    def accept_calls(self) -> None:
        """Let `call_soon` work."""
        self._calls_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        # Edge-triggered, so the counter need not be read. That would hand the GIL back to the thread that has called.
        self._poll.register(self._calls_fd, select.EPOLLIN | select.EPOLLET)

    def call_soon(self, call: Callable[[], None]) -> bool:
        """Run `call` like the handler of a socket. Any thread may call this. Return False before `accept_calls`.

        With Trio's `run_sync_soon`, the call and the work that it brings would each take a pass of the scheduler.
        """
        with self._calls_lock:
            if self._calls_fd < 0:
                return False
            self._calls.append(call)
            os.eventfd_write(self._calls_fd, 1)
            return True

    def _run_calls(self) -> None:
        # Only those that are there now. A call may start a job that ends at once, and so on.
        for _ in range(len(self._calls)):
            self._calls.popleft()()

    def _linger(self) -> list[tuple[int, int]]:
        """Wait a moment for readable sockets. Return nothing if there is something else to do.

        If requests follow each other closely, returning to Trio and back is a large part of the time for a message.
        """
        if self._runnable is None:
            return []
        now = monotonic()
        gap_s = now - self._last_event_at
        self._last_event_at = now
        if gap_s > LINGER_S or self._runnable.tasks:
            return []
        if self._lingers_until is None:
            self._lingers_until = now + _time_without_trio_s()
        wait_s = min(LINGER_S, self._lingers_until - now)
        return self._wait(wait_s, now) if wait_s > 0 else []

    def _wait(self, wait_s: float, began: float) -> list[tuple[int, int]]:
        poll = self._poll.poll
        busy_poll = self.busy_poll
        now = began
        shared = 0
        # A worker thread of this process needs the interpreter when it is done.
        while busy_poll.is_active and not self.thread_jobs and now - began < min(wait_s, BUSY_POLL_S):
            found = poll(0, SOCKETS_PER_PASS)
            before, now = now, monotonic()
            if found:
                busy_poll.waited(now - began)
                return found
            shared += now - before > SHARED_S
            if now - before > DISPLACED_S:
                busy_poll.displaced()
            elif shared > SHARED_POLLS:
                break
            # The sender of the next message may need this CPU.
            os.sched_yield()
        found = poll(wait_s, SOCKETS_PER_PASS)
        busy_poll.waited(monotonic() - began)
        return found


def _time_without_trio_s() -> float:
    """Return how long Trio can wait. No task runs meanwhile, so it is asked only once."""
    statistics = trio.lowlevel.current_statistics()
    # Only Trio sees that a socket takes more of a large answer.
    if statistics.run_sync_soon_queue_size or getattr(statistics.io_statistics, "tasks_waiting_write", 0):
        return 0.0
    return min(RUN_S_MAX, statistics.seconds_to_next_deadline)


def _are_many_tasks_runnable() -> bool:
    return trio.lowlevel.current_statistics().tasks_runnable >= TASKS_AT_ONCE


_POLLER: Final[trio.lowlevel.RunVar[Poller | None]] = trio.lowlevel.RunVar("coord.runtime.poller")


def existing_poller() -> Poller | None:
    """Return the poller of this Trio run, or None if there is none yet."""
    return _POLLER.get(None)


def current_poller() -> Poller | None:
    """Return the poller of this Trio run, and create it if needed. Return None if the system has no `epoll`."""
    poller = _POLLER.get(None)
    if poller is None and hasattr(select, "epoll"):
        poller = Poller()
        _POLLER.set(poller)
        spawn(poller.run, name="poller")
    return poller
