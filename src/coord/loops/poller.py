"""Reads the sockets of all links in one Trio task.

If each socket had its own task, every message would cost a step of that task, and a system call to register the socket
again. Here, all sockets stay registered in the poller's own `epoll`. Trio waits only for that `epoll`, and messages are
handled by plain function calls. In a node, the completions of worker threads are delivered through the poller too.
"""

from __future__ import annotations

import os
import select
import threading
from collections import deque
from collections.abc import Callable
from typing import Final

import trio
from attrs import define

from coord.loops.busy_poll import BUSY_POLL_S, DISPLACED_S, SHARED_POLLS, SHARED_S, BusyPoll
from coord.loops.shared_tasks import spawn
from coord.system.real_time import monotonic

SOCKETS_PER_PASS: Final = 128
"""The most sockets that are read before other tasks get to run. No socket starves, because the next poll reports the
remaining sockets first."""
TASKS_AT_ONCE: Final = 64
"""Once this many tasks are runnable, the poller lets them run before it reads more sockets. Their messages are then
sent earlier, and the peer can work on them meanwhile."""
LINGER_S: Final = 0.005
"""How long the poller "lingers": it waits for the next message in its own `epoll`, without returning to Trio. It does
so only if the previous message came within this time too. The value covers a sync of a network disk, and a caller's
round trip on a slow processor."""
RUN_S_MAX: Final = 0.01
"""The longest that the poller keeps waiting for and handling messages before it returns to Trio's scheduler."""


@define(eq=False)
class _Reader:
    """A task that is suspended in `run_reader`, and the callback that the poller calls for its socket."""

    task: trio.lowlevel.Task
    on_readable: Callable[[], None]
    error: BaseException | None = None


class _Runnable(trio.abc.Instrument):
    """A Trio instrument that tracks which tasks are scheduled to run.

    Trio's own statistics cost more, and leave out the tasks in the batch that the scheduler is currently running.
    """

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
        """Tracks Trio's runnable tasks. It is None unless `let_linger` has allowed the poller to wait outside Trio."""
        self._lingers_until: float | None = None
        self._last_event_at = 0.0
        self._calls: deque[Callable[[], None]] = deque()
        self._calls_fd = -1
        self._calls_lock = threading.Lock()
        """Guards `_calls_fd` against being closed while another thread writes to it. Otherwise the write could go to
        another file that has reused the descriptor's number."""
        self.thread_jobs = 0
        """The number of jobs that this event loop has handed to worker threads, and that have not completed yet."""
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
                    # Break a reference cycle. The error's traceback refers to this frame and to the received message,
                    # which would otherwise stay in memory until a full garbage collection.
                    reader.error = None

    def stop_reader(self, fd: int) -> None:
        """End `run_reader` for this socket, if it is running.

        Call this before closing the socket. After the close, its descriptor's number can be reused at once, and a
        forked process that shares the socket would keep it registered in the `epoll`.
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
        """Defer `call` until the poller has read all sockets of its current batch, and return True.

        If the poller is not reading right now, return False without scheduling `call`. `call` must not raise.
        """
        if self._is_reading:
            self._after_reading.append(call)
        return self._is_reading

    async def run(self) -> None:
        """Run the poller's task: wait for readable sockets and call their handlers, until cancelled."""
        poll = self._poll
        try:
            while True:
                await trio.lowlevel.wait_readable(poll.fileno())
                # First handle the events that the previous batch left over. A new poll would report the same sockets
                # first each time, and starve the others.
                found = self._left or poll.poll(0, SOCKETS_PER_PASS)
                self._lingers_until = None
                while found:
                    # Hide a lone wake-up from a worker thread, such as a finished disk sync, from the busy-poll
                    # heuristic. It would look like a third socket, and end busy polling in an exchange with two.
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
        """Call the handlers of the readable sockets, and then the callbacks from `after_reading`.

        Return the events that were left unhandled because many tasks have become runnable.
        """
        readers = self._readers
        # Incoming messages wake tasks only in a client process. A server node handles them in callbacks, so it skips
        # the check below for too many runnable tasks. Only a node calls `let_linger`, which sets `_runnable`.
        wakes_tasks = self._runnable is None
        left: list[tuple[int, int]] = []
        self._is_reading = True
        for count, (fd, _) in enumerate(found, 1):
            # An earlier handler in this batch may have closed this socket. If a new socket has reused its number, the
            # new handler just finds nothing to read.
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
            # Stop early if many tasks are waiting to run. Checking that costs as much as handling a message, so it is
            # done only after 1, 2, 4, 8, … sockets.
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
        """Allow the poller to wait for the next message in its own `epoll`, without returning to Trio.

        It does so only while no task is runnable. This suits programs such as a node, which can tolerate that other
        events that Trio waits for are handled up to `RUN_S_MAX` late. Other threads should use `call_soon` to avoid
        that delay.
        """
        self._runnable = _Runnable()
        trio.lowlevel.add_instrument(self._runnable)
        self.accept_calls()

    def accept_calls(self) -> None:
        """Enable `call_soon`, by creating the eventfd with which other threads wake the poller."""
        self._calls_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        # The eventfd is edge-triggered, so that its counter never has to be read. A read would release the GIL, and
        # hand it back to the worker thread that has just woken the poller.
        self._poll.register(self._calls_fd, select.EPOLLIN | select.EPOLLET)

    def call_soon(self, call: Callable[[], None]) -> bool:
        """Schedule `call` to run on the poller's task, like a socket's handler. Any thread may call this.

        Return False, and schedule nothing, before `accept_calls` or after the poller has ended. This is faster than
        Trio's `run_sync_soon`, with which the call and the work that it triggers would each take an iteration of Trio's
        scheduler.
        """
        with self._calls_lock:
            if self._calls_fd < 0:
                return False
            self._calls.append(call)
            os.eventfd_write(self._calls_fd, 1)
            return True

    def _run_calls(self) -> None:
        # Run only the calls that are queued now. A call may start a job that finishes at once and queues another call,
        # so draining the queue might never end.
        for _ in range(len(self._calls)):
            self._calls.popleft()()

    def _linger(self) -> list[tuple[int, int]]:
        """Wait briefly for readable sockets without returning to Trio, and return their events.

        Return an empty list if nothing arrives, or if Trio has other work to do. When requests follow each other
        closely, returning to Trio and back would be a large part of the time for each message.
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
        # Do not busy-poll while a worker thread has a job, because that thread needs the GIL when it finishes.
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
            # Yield the CPU, because the process that will send the next message may be waiting to run on it.
            os.sched_yield()
        found = poll(wait_s, SOCKETS_PER_PASS)
        busy_poll.waited(monotonic() - began)
        return found


def _time_without_trio_s() -> float:
    """Return how long the poller may keep running without returning to Trio.

    No task runs during that time, so the answer stays valid, and the caller asks only once.
    """
    statistics = trio.lowlevel.current_statistics()
    # Return to Trio at once if it has queued callbacks, or if a task is waiting to write. Only Trio notices when a full
    # socket can take more of a large response.
    if statistics.run_sync_soon_queue_size or getattr(statistics.io_statistics, "tasks_waiting_write", 0):
        return 0.0
    return min(RUN_S_MAX, statistics.seconds_to_next_deadline)


def _are_many_tasks_runnable() -> bool:
    return trio.lowlevel.current_statistics().tasks_runnable >= TASKS_AT_ONCE


_POLLER: Final[trio.lowlevel.RunVar[Poller | None]] = trio.lowlevel.RunVar("coord.loops.poller")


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
