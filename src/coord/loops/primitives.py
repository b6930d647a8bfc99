"""Errors, events and locks that are shared by the asyncio loop and the loop for blocking clients.

They are built on `Loop.wait` and `Loop.wake`. The Trio loop uses Trio's own classes instead.
"""

from __future__ import annotations

from types import TracebackType
from typing import Any, Final

from coord.loops.loop import Loop

ABORT_SUCCEEDED: Final = sentinel("ABORT_SUCCEEDED")
ABORT_FAILED: Final = sentinel("ABORT_FAILED")


def abort_at_once(_: object) -> object:
    """Let a cancelled wait end immediately. This is the callback for `Loop.wait` if there is nothing to clean up."""
    return ABORT_SUCCEEDED


class ClosedError(Exception):
    """A file was closed while a task waited for it."""


class NoBusyPoll:
    """A `BusyPoll` that does nothing, for the event loops that never busy-poll."""

    def sent(self) -> None:
        """Ignore the report that a message was sent, because this event loop never busy-polls."""


class ParkingLot:
    """A queue of tasks that sleep until another task wakes them, like `trio.lowlevel.ParkingLot`."""

    __slots__ = ("_loop", "_waiting")

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._waiting: dict[Any, None] = {}

    async def park(self) -> None:
        """Sleep until `unpark_all` is called."""
        task = self._loop.task()
        self._waiting[task] = None

        def abort(_: object) -> object:
            self._waiting.pop(task, None)
            return self._loop.abort_succeeded

        await self._loop.wait(abort)

    def unpark_all(self) -> None:
        """Wake all waiting tasks."""
        waiting, self._waiting = self._waiting, {}
        for task in waiting:
            self._loop.wake(task)


class Event:
    """A one-shot event that tasks can wait for, like `trio.Event`."""

    __slots__ = ("_is_set", "_lot")

    def __init__(self, loop: Loop) -> None:
        self._is_set = False
        self._lot = ParkingLot(loop)

    def set(self) -> None:
        """Set the event, and wake all waiting tasks."""
        self._is_set = True
        self._lot.unpark_all()

    def is_set(self) -> bool:
        """Return True if the event has been set."""
        return self._is_set

    async def wait(self) -> None:
        """Wait until the event is set."""
        if not self._is_set:
            await self._lot.park()


class Lock:
    """A fair lock, which tasks acquire in the order in which they asked for it."""

    __slots__ = ("_is_held", "_loop", "_waiting")

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._is_held = False
        self._waiting: dict[Any, None] = {}

    def locked(self) -> bool:
        """Return True if a task has the lock."""
        return self._is_held

    async def __aenter__(self) -> None:
        if not self._is_held:
            self._is_held = True
            return
        task = self._loop.task()
        self._waiting[task] = None

        def abort(_: object) -> object:
            if task in self._waiting:
                del self._waiting[task]
            else:
                # The task was handed the lock just as it was cancelled, so pass the lock on to the next waiter.
                self._hand_over()
            return self._loop.abort_succeeded

        await self._loop.wait(abort)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._hand_over()

    def _hand_over(self) -> None:
        if self._waiting:
            task = next(iter(self._waiting))
            del self._waiting[task]
            self._loop.wake(task)
        else:
            self._is_held = False
