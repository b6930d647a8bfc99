"""The interface that network links and clients need from an event loop.

With it, the same code runs on Trio, on asyncio, and on the thread of a blocking client. Names and meanings follow
Trio's. `on_trio`, `on_asyncio` and `on_threads` implement the interface.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any, Protocol, Self

from attrs import frozen


class Event(Protocol):
    """A one-shot event that tasks can wait for, like `trio.Event`."""

    def set(self) -> None:
        """Set the event, and wake all waiting tasks."""

    def is_set(self) -> bool:
        """Return True if the event has been set."""

    async def wait(self) -> None:
        """Wait until the event is set."""


class Scope(Protocol):
    """A cancel scope, as in Trio: a block that can be cancelled, or that is shielded from outside cancellation."""

    deadline: float

    @property
    def cancelled_caught(self) -> bool:
        """Return True if the block ended because it was cancelled."""

    def cancel(self) -> None:
        """Cancel the block."""

    def __enter__(self) -> Self: ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool: ...


class Nursery(Protocol):
    """A group of tasks, as in Trio. Its `async with` block does not exit until all its tasks have ended."""

    @property
    def cancel_scope(self) -> Scope:
        """The cancel scope that covers the nursery's block and all its tasks."""

    def start_soon(self, function: Callable[..., Awaitable[object]], /, *args: Any) -> None:
        """Start a task."""


class ParkingLot(Protocol):
    """A queue of tasks that sleep until another task wakes them, like `trio.lowlevel.ParkingLot`."""

    async def park(self) -> None:
        """Sleep until `unpark_all` is called."""

    def unpark_all(self) -> object:
        """Wake all waiting tasks."""


class BusyPoll(Protocol):
    """Decides when the poller should spin on its sockets instead of sleeping, to cut latency."""

    def sent(self) -> None:
        """Report that a message was just sent. While busy polling is active, this yields the CPU to the receiver."""


class Poller(Protocol):
    """Handles readable sockets by calling plain functions, which avoids scheduling a task for each message."""

    @property
    def busy_poll(self) -> BusyPoll:
        """The poller's busy-polling policy, to which links report each message that they send."""

    async def run_reader(self, fd: int, on_readable: Callable[[], None]) -> None:
        """Call `on_readable` whenever the socket is readable or broken, until `stop_reader` is called.

        An exception from `on_readable` ends this call, and is raised from it.
        """

    def stop_reader(self, fd: int) -> None:
        """End `run_reader` for this socket, if it is running. Call this before closing the socket."""


class Lock(Protocol):
    """A fair lock, which tasks acquire in the order in which they asked for it."""

    def locked(self) -> bool:
        """Return True if a task has the lock."""

    async def __aenter__(self) -> Any: ...

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...


@frozen
class Loop:
    """The functions of an event loop. Those without a docstring behave like Trio's functions of the same name."""

    event: Callable[[], Event]
    lock: Callable[[], Lock]
    parking_lot: Callable[[], ParkingLot]
    scope: Callable[..., Scope]
    """Creates a cancel scope. It takes the keyword arguments `deadline` and `shield`."""
    nursery: Callable[[], AbstractAsyncContextManager[Nursery]]
    now: Callable[[], float]
    clock: Callable[[], Callable[[], float]]
    """Returns a clock function that is bound to the running event loop, and so is faster to call than `now`."""
    sleep: Callable[[float], Awaitable[object]]
    sleep_until: Callable[[float], Awaitable[object]]
    sleep_forever: Callable[[], Awaitable[object]]
    checkpoint: Callable[[], Awaitable[object]]
    checkpoint_if_cancelled: Callable[[], Awaitable[object]]
    shielded_checkpoint: Callable[[], Awaitable[object]]
    task: Callable[[], Any]
    """Returns the current task."""
    has_ended: Callable[[Any], bool]
    """Returns True if a task has ended."""
    name_of: Callable[[Any], str]
    """Returns the name of a task."""
    run: Callable[[], object]
    """Returns an object that identifies this run of the event loop."""
    wait: Callable[[Callable[[Any], Any]], Awaitable[object]]
    """Suspends the current task until `wake` is called for it, like `trio.lowlevel.wait_task_rescheduled`.

    Its argument is a callback that is called if the task is cancelled. The callback returns `abort_succeeded` to end
    the wait, or `abort_failed` to go on waiting."""
    wake: Callable[[Any], None]
    """Wakes a task that waits in `wait`."""
    from_thread: Callable[[], Callable[[Callable[[], object]], object]]
    """Returns a function with which any thread can schedule a callback on the running event loop. That function may
    raise `RuntimeError` once the loop has ended."""
    abort_succeeded: object
    abort_failed: object
    spawn: Callable[..., object]
    """Starts a background task, which may run until the event loop ends. It takes a keyword argument `name`."""
    wait_readable: Callable[[int], Awaitable[object]]
    wait_writable: Callable[[int], Awaitable[object]]
    notify_closing: Callable[[int], None]
    poller: Callable[[], Poller | None]
    """Returns the `Poller` that reads the sockets of links, or None if it would need `epoll` and the system has
    none."""
    cancelled: type[BaseException]
    closed: type[Exception]
    """The exception that is raised in a task if the file descriptor that it waits for is closed."""
    busy: type[Exception]
    """The exception that is raised if a second task waits for something that only one task may wait for."""
    nests_scopes: bool = True
    """True if a task must exit its cancel scopes in the reverse order of entering them."""
    finish: Callable[[Awaitable[object]], Awaitable[object]] = lambda work: work
    """Awaits a coroutine that the application supplied. If that coroutine swallows a cancellation that was meant for
    the calling task, this raises the cancellation again."""
    is_cancelled: Callable[[], bool] = lambda: True
    """Returns whether the cancellation that the current task received is really meant to end it. If not, it clears that
    cancellation.

    Under Trio, the answer is always True. Under asyncio, application code can cancel its own task, or await a cancelled
    task."""
    closed_check: Callable[[], Callable[[], bool]] = lambda: bool
    """Returns a function that any thread can call to ask whether the current event loop has ended for good."""
    forget: Callable[[Any], None] = lambda task: None
    """Drops coord's references to a task that will never run again."""
    check_sockets: Callable[[], None] = lambda: None
    """Raises `RuntimeError` if the running loop cannot wait for sockets."""

    def within(self, seconds: float, *, shield: bool = False) -> Scope:
        """Return a scope that is cancelled after `seconds`."""
        return self.scope(deadline=self.now() + seconds if seconds != math.inf else math.inf, shield=shield)
