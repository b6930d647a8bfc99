"""Runs the tasks of an event loop, its timers, and the calls that other threads post."""

from __future__ import annotations

import heapq
import itertools
import math
import socket
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from contextvars import copy_context
from types import coroutine
from typing import Any, Final

from coord.loops.on_threads.files import Files
from coord.loops.primitives import ABORT_SUCCEEDED
from coord.system import real_time

SLEEP_S_MAX: Final = 3600.0
STALE_TIMERS: Final = 256
"""Cancelled timers stay in the heap until there are more than this many, and they make up more than half of it. Then
they are all removed at once."""

type Abort = Callable[[Any], Any]
"""A callback that is called if a waiting task is cancelled, and says whether the wait ends. See `Loop.wait`."""


class Cancelled(BaseException):
    """Raised in the waiting tasks of a cancelled scope."""


class CancelStatus:
    """The part of a cancel scope that the scheduler needs: its cancelled and shield flags, and its outer scope."""

    __slots__ = ("cancel_called", "is_shield", "outer")
    cancel_called: bool
    is_shield: bool
    outer: CancelStatus | None

    def is_cancelled(self) -> bool:
        """Return True if this scope is cancelled, or an enclosing scope is and no shield lies in between."""
        scope: CancelStatus | None = self
        while scope is not None:
            if scope.cancel_called:
                return True
            if scope.is_shield:
                return False
            scope = scope.outer
        return False


class Task:
    """A task of the scheduler: a coroutine, with its context, its cancel scope and its waiting state."""

    __slots__ = (
        "__weakref__",
        "abort",
        "context",
        "coroutine",
        "error",
        "has_ended",
        "is_waiting",
        "name",
        "on_end",
        "scope",
    )

    def __init__(
        self,
        started: Coroutine[Any, Any, object],
        scope: CancelStatus | None,
        on_end: Callable[[Task, object, BaseException | None], object],
        name: str,
    ) -> None:
        self.coroutine = started
        self.context = copy_context()
        self.scope = scope
        """The innermost cancel scope that the task is currently in."""
        self.on_end = on_end
        """A callback that is called when the task ends, with the task, its result and its exception."""
        self.name = name
        self.is_waiting = self.has_ended = False
        self.abort: Abort | None = None
        self.error: BaseException | None = None
        """An exception to throw into the task when it next runs, or None."""


class Timer:
    """A handle for a callback that is scheduled for a later time."""

    __slots__ = ("call",)

    def __init__(self, call: Callable[[], object] | None) -> None:
        self.call = call
        """The timer's callback, or None once the timer has fired or was cancelled."""


@coroutine
def _pause() -> Generator[None]:
    yield


class Scheduler:
    """One event loop. Its thread calls `run_once` again and again. Other threads may only call `post`."""

    def __init__(self) -> None:
        self.current: Task | None = None
        self.tasks: set[Task] = set()
        self._ready: deque[Task] = deque()
        self._timers: list[tuple[float, int, Timer]] = []
        self._stale = 0
        self._count = itertools.count()
        self._posted: deque[Callable[[], object]] = deque()
        self._is_asleep = False
        self._wakeup_reader, self._wakeup_writer = socket.socketpair()
        self._wakeup_reader.setblocking(False)
        self._wakeup_writer.setblocking(False)
        self.files = Files(self)
        self.files.add_reader(self._wakeup_reader.fileno(), self._drain_wakeups)

    def close(self) -> None:
        """Close the wake-up sockets. Call this after the last `run_once`."""
        # These are socket objects, and not raw descriptors, on purpose. Another thread may still be in `post`. Writing
        # to a closed socket object fails safely, while a raw descriptor's number may already belong to another file.
        self._wakeup_reader.close()
        self._wakeup_writer.close()

    def now(self) -> float:
        """Return the current time on the monotonic clock that the timers use."""
        return real_time.monotonic()

    # ---- for other threads

    def post(self, call: Callable[[], object]) -> None:
        """Have the loop's thread call a function soon."""
        self._posted.append(call)
        # No wake-up is lost if the loop is just about to sleep, because it checks for posted functions once more after
        # it has set `_is_asleep`.
        if self._is_asleep:
            # Errors are harmless here: either the socket's buffer is already full of wake-ups, or the loop has ended.
            with suppress(OSError):
                self._wakeup_writer.send(b"\0")

    def run_posted(self) -> None:
        """Call the functions that were posted so far."""
        for _ in range(len(self._posted)):
            self._posted.popleft()()

    def _drain_wakeups(self) -> None:
        self._wakeup_reader.recv(4096)

    # ---- tasks

    def start(
        self,
        started: Coroutine[Any, Any, object],
        scope: CancelStatus | None,
        on_end: Callable[[Task, object, BaseException | None], object],
        name: str = "",
    ) -> Task:
        """Start a task in `scope`."""
        task = Task(started, scope, on_end, name or getattr(started, "__qualname__", ""))
        self.tasks.add(task)
        self._ready.append(task)
        return task

    async def wait(self, abort: Abort) -> None:
        """Wait until `wake` is called for this task."""
        task = self.current
        assert task is not None
        task.abort = abort
        task.is_waiting = True
        await _pause()

    def wake(self, task: Task) -> None:
        """Wake a waiting task. For other tasks this does nothing."""
        if task.is_waiting:
            task.is_waiting = False
            task.abort = None
            self._ready.append(task)

    def fail(self, task: Task, error: BaseException) -> None:
        """Wake a waiting task with an error."""
        if task.is_waiting:
            task.error = error
            self.wake(task)

    async def shielded_checkpoint(self) -> None:
        """Let other tasks run."""
        assert self.current is not None
        self._ready.append(self.current)
        await _pause()

    def deliver_cancellations(self) -> None:
        """Cancel the waits of all tasks whose scopes were cancelled."""
        for task in tuple(self.tasks):
            if task.is_waiting:
                self._cancel_if_due(task)

    def _cancel_if_due(self, task: Task) -> None:
        if task.abort is not None and task.scope is not None and task.scope.is_cancelled():
            abort, task.abort = task.abort, None
            if abort(None) is ABORT_SUCCEEDED:
                self.fail(task, Cancelled())

    def _step(self, task: Task) -> None:
        self.current = task
        error, task.error = task.error, None
        try:
            if error is None:
                task.context.run(task.coroutine.send, None)
            else:
                task.context.run(task.coroutine.throw, error)
        except StopIteration as end:
            self._end(task, end.value, None)
        except BaseException as failure:
            self._end(task, None, failure)
        else:
            if task.is_waiting:
                # The task has just begun to wait. If its scope was cancelled while it ran, deliver that cancellation
                # now.
                self._cancel_if_due(task)
        finally:
            self.current = None

    def _end(self, task: Task, result: object, error: BaseException | None) -> None:
        task.has_ended = True
        self.tasks.discard(task)
        task.on_end(task, result, error)

    # ---- time

    def at(self, when: float, call: Callable[[], object]) -> Timer:
        """Schedule `call` for the time `when`, and return a timer that can be passed to `cancel_timer`."""
        timer = Timer(call)
        heapq.heappush(self._timers, (when, next(self._count), timer))
        return timer

    def cancel_timer(self, timer: Timer) -> None:
        """Cancel a timer. This does nothing if it has already fired."""
        if timer.call is None:
            return
        timer.call = None
        self._stale += 1
        if self._stale > STALE_TIMERS and 2 * self._stale > len(self._timers):
            self._timers = [entry for entry in self._timers if entry[2].call is not None]
            heapq.heapify(self._timers)
            self._stale = 0

    def next_timer(self) -> float:
        """Return when the next timer runs."""
        timers = self._timers
        while timers and timers[0][2].call is None:
            heapq.heappop(timers)
            self._stale -= 1
        return timers[0][0] if timers else math.inf

    # ---- the loop

    def run_once(self) -> None:
        """Run one iteration of the loop: wait for work, then handle I/O, timers, posted calls and ready tasks."""
        self._is_asleep = True
        pause_s = 0.0
        if not self._ready and not self._posted:
            pause_s = min(self.next_timer() - self.now(), SLEEP_S_MAX) if self._timers else SLEEP_S_MAX
        self.poll(pause_s)
        self._is_asleep = False
        if self._timers:
            now = self.now()
            while self.next_timer() <= now:
                timer = heapq.heappop(self._timers)[2]
                call, timer.call = timer.call, None
                assert call is not None
                call()
        self.run_posted()
        for _ in range(len(self._ready)):
            self._step(self._ready.popleft())

    def poll(self, pause_s: float) -> None:
        """Handle pending events on file descriptors, and wait up to `pause_s` if there are none."""
        self.files.poll(pause_s)
