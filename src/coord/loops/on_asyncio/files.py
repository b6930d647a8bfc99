"""Waits for file descriptors under asyncio."""

from __future__ import annotations

import asyncio
from asyncio import Task
from collections.abc import Callable
from typing import Any, Final

from coord.loops.on_asyncio.scopes import current_task, wait, wake
from coord.loops.primitives import ABORT_SUCCEEDED, ClosedError, NoBusyPoll, abort_at_once

_awaited: Final[dict[int, dict[Task[Any], Callable[[int], object]]]] = {}
"""For each file descriptor, the tasks that wait for it, each with the function that unregisters its wait from the event
loop."""


async def wait_readable(fd: int) -> None:
    """Wait until the file is readable. Raises `ClosedError` if it is closed meanwhile."""
    loop = asyncio.get_running_loop()
    await _wait_file(fd, loop.add_reader, loop.remove_reader)


async def wait_writable(fd: int) -> None:
    """Wait until the file is writable. Raises `ClosedError` if it is closed meanwhile."""
    loop = asyncio.get_running_loop()
    await _wait_file(fd, loop.add_writer, loop.remove_writer)


async def _wait_file(fd: int, add: Callable[..., object], remove: Callable[[int], object]) -> None:
    task = current_task()
    waiting = _awaited.setdefault(fd, {})
    waiting[task] = remove
    is_ready = False

    def on_ready() -> None:
        nonlocal is_ready
        is_ready = True
        remove(fd)
        wake(task)

    add(fd, on_ready)
    try:
        await wait(abort_at_once)
        if not is_ready:
            raise ClosedError
    finally:
        if waiting.pop(task, None) is not None and not is_ready:
            remove(fd)
        if not waiting:
            _awaited.pop(fd, None)


def notify_closing(fd: int) -> None:
    """Wake the tasks that wait for a file, because it will be closed."""
    waiting = _awaited.get(fd, {})
    for task, remove in tuple(waiting.items()):
        del waiting[task]
        remove(fd)
        wake(task)


class AsyncioPoller:
    """Handles readable sockets with plain function calls, by asyncio's `add_reader`."""

    def __init__(self) -> None:
        self.busy_poll = NoBusyPoll()
        self._loop = asyncio.get_running_loop()
        self._errors: dict[int, BaseException] = {}
        self._tasks: dict[int, Task[Any]] = {}

    async def run_reader(self, fd: int, on_readable: Callable[[], None]) -> None:
        """Call `on_readable` whenever the socket is readable or broken, until `stop_reader` is called.

        An exception from `on_readable` ends this call, and is raised from it.
        """

        def handle() -> None:
            try:
                on_readable()
            except BaseException as error:
                self._errors[fd] = error
                self.stop_reader(fd)

        def abort(_: object) -> object:
            self._forget(fd)
            return ABORT_SUCCEEDED

        self._tasks[fd] = current_task()
        self._loop.add_reader(fd, handle)
        await wait(abort)
        if (error := self._errors.pop(fd, None)) is not None:
            raise error

    def stop_reader(self, fd: int) -> None:
        """End `run_reader` for this socket, if it is running. Call this before closing the socket."""
        if (task := self._forget(fd)) is not None:
            wake(task)

    def _forget(self, fd: int) -> Task[Any] | None:
        task = self._tasks.pop(fd, None)
        if task is not None:
            self._loop.remove_reader(fd)
        return task
