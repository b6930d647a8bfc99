"""Waits for file descriptors."""

from __future__ import annotations

import math
import select
import time
from collections.abc import Callable
from typing import Any, Final, Protocol

from coord.errors import BusyError
from coord.loops.primitives import ABORT_SUCCEEDED, ClosedError, NoBusyPoll
from coord.system import forks

_READ: Final = getattr(select, "POLLIN", 1)
_WRITE: Final = getattr(select, "POLLOUT", 4)
_FAILED: Final = ~(_READ | _WRITE)
"""A mask of the poll events for errors and hang-ups. They wake both the readers and the writers of a file."""
_DAY_S: Final = 86_400


class _Scheduler(Protocol):
    current: Any

    async def wait(self, abort: Callable[[Any], Any]) -> None: ...
    def wake(self, task: Any) -> None: ...
    def fail(self, task: Any, error: BaseException) -> None: ...


class _Select:
    """A substitute for `select.poll` that is built on `select.select`.

    Windows has no `select.poll`. eventlet removes it, and lets other green threads run during `select.select`.
    """

    def __init__(self) -> None:
        self._events: dict[int, int] = {}

    def register(self, fd: int, events: int) -> None:
        self._events[fd] = events

    def unregister(self, fd: int) -> None:
        del self._events[fd]

    def poll(self, timeout_ms: int) -> list[tuple[int, int]]:
        readers, writers = ([fd for fd, events in self._events.items() if events & one] for one in (_READ, _WRITE))
        # Pass the writers as the third list too, because Windows reports a failed `connect` only as an exceptional
        # condition.
        readable, writable, failed = select.select(readers, writers, writers, timeout_ms / 1000)
        return [(fd, _READ) for fd in readable] + [(fd, _WRITE) for fd in writable + failed]


class Files:
    """Polls file descriptors for the scheduler, and wakes the tasks or calls the callbacks that wait for them."""

    def __init__(self, scheduler: _Scheduler) -> None:
        self.busy_poll = NoBusyPoll()
        self._forks = forks.count()
        self._scheduler = scheduler
        self._poll = select.poll() if hasattr(select, "poll") else _Select()
        self._waiting: dict[tuple[int, int], Any] = {}
        """For each file and event, the task that waits for it."""
        self._handlers: dict[int, Callable[[], None]] = {}
        self._readers: dict[int, Any] = {}

    def poll(self, timeout_s: float) -> None:
        """Handle the events of all files. Wait for at most `timeout_s` if there are none."""
        try:
            found = self._poll.poll(math.ceil(max(timeout_s, 0.0) * 1000))
        finally:
            # S21: unlike a real thread, a green thread survives a fork. In the child, this loop must neither go on
            # acting as the parent's client, nor clean up the parent's state. So it sleeps forever.
            while self._forks != forks.count():
                time.sleep(_DAY_S)
        for fd, events in found:
            if (handle := self._handlers.get(fd)) is not None and events & ~_WRITE:
                handle()
            for event in (_READ, _WRITE):
                if events & (event | _FAILED) and (task := self._waiting.pop((fd, event), None)) is not None:
                    self._register(fd)
                    self._scheduler.wake(task)

    def _register(self, fd: int) -> None:
        """Update the poll object with the events that tasks and callbacks currently wait for on `fd`."""
        events = _READ if fd in self._handlers or (fd, _READ) in self._waiting else 0
        if (fd, _WRITE) in self._waiting:
            events |= _WRITE
        if events:
            self._poll.register(fd, events)
        else:
            self._poll.unregister(fd)

    # ---- tasks that wait

    async def wait_readable(self, fd: int) -> None:
        """Wait until the file is readable. Raises `ClosedError` if it is closed meanwhile."""
        await self._wait(fd, _READ)

    async def wait_writable(self, fd: int) -> None:
        """Wait until the file is writable. Raises `ClosedError` if it is closed meanwhile."""
        await self._wait(fd, _WRITE)

    async def _wait(self, fd: int, event: int) -> None:
        if (fd, event) in self._waiting:
            raise BusyError(
                "internal error: another task is already waiting on this file descriptor; please report this bug"
            )
        task = self._scheduler.current

        def abort(_: object) -> object:
            del self._waiting[fd, event]
            self._register(fd)
            return ABORT_SUCCEEDED

        self._waiting[fd, event] = task
        self._register(fd)
        await self._scheduler.wait(abort)

    def notify_closing(self, fd: int) -> None:
        """Wake the tasks that wait for a file, because it will be closed."""
        for event in (_READ, _WRITE):
            if (task := self._waiting.pop((fd, event), None)) is not None:
                self._register(fd)
                self._scheduler.fail(task, ClosedError("the file was closed"))

    # ---- plain functions that handle events

    def add_reader(self, fd: int, on_readable: Callable[[], None]) -> None:
        """Call `on_readable` whenever the file is readable. It must not raise."""
        self._handlers[fd] = on_readable
        self._register(fd)

    async def run_reader(self, fd: int, on_readable: Callable[[], None]) -> None:
        """Call `on_readable` whenever the socket is readable or broken, until `stop_reader` is called.

        An exception from `on_readable` ends this call, and is raised from it.
        """
        scheduler = self._scheduler
        task = scheduler.current

        def handle() -> None:
            try:
                on_readable()
            except BaseException as error:
                self._forget(fd)
                scheduler.fail(task, error)

        def abort(_: object) -> object:
            self._forget(fd)
            return ABORT_SUCCEEDED

        self._readers[fd] = task
        self.add_reader(fd, handle)
        await scheduler.wait(abort)

    def stop_reader(self, fd: int) -> None:
        """End `run_reader` for this socket, if it is running. Call this before closing the socket."""
        if (task := self._forget(fd)) is not None:
            self._scheduler.wake(task)

    def _forget(self, fd: int) -> Any:
        task = self._readers.pop(fd, None)
        if task is not None:
            del self._handlers[fd]
            self._register(fd)
        return task
