"""What links and clients need from an event loop, so that the same code runs on Trio, on asyncio and for threads.

Names and meanings are those of Trio. `on_trio`, `on_asyncio` and `on_threads` provide them.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any, Protocol, Self

from attrs import frozen


class Event(Protocol):
    """Something that happens once."""

    def set(self) -> None:
        """Wake all waiting tasks."""

    def is_set(self) -> bool:
        """Return True if it has happened."""

    async def wait(self) -> None:
        """Return once it has happened."""


class Scope(Protocol):
    """A block that can be cancelled, or that is protected from outside cancellation."""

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
    """Tasks that end before their block does."""

    @property
    def cancel_scope(self) -> Scope:
        """The scope of the block and its tasks."""

    def start_soon(self, function: Callable[..., Awaitable[object]], /, *args: Any) -> None:
        """Start a task."""


class ParkingLot(Protocol):
    """A place where tasks wait for a change."""

    async def park(self) -> None:
        """Wait for the next change."""

    def unpark_all(self) -> object:
        """Wake all waiting tasks."""


class BusyPoll(Protocol):
    """Decides when the poller does not sleep."""

    def sent(self) -> None:
        """Note that something was sent."""


class Poller(Protocol):
    """Handles readable sockets with plain function calls, without a step of a task."""

    @property
    def busy_poll(self) -> BusyPoll:
        """Links report each send to it."""

    async def run_reader(self, fd: int, on_readable: Callable[[], None]) -> None:
        """Call `on_readable` whenever the socket is readable or broken, until `stop_reader`. Raises what it raises."""

    def stop_reader(self, fd: int) -> None:
        """End `run_reader` for this socket, if it is running. Call this before closing the socket."""


class Lock(Protocol):
    """A lock that tasks get in the order of their requests."""

    def locked(self) -> bool:
        """Return True if a task has the lock."""

    async def __aenter__(self) -> Any: ...

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...


@frozen
class Loop:
    """The functions of an event loop. Without a description, they do what Trio's functions of the same name do."""

    event: Callable[[], Event]
    lock: Callable[[], Lock]
    parking_lot: Callable[[], ParkingLot]
    scope: Callable[..., Scope]
    """Takes `deadline` and `shield`."""
    nursery: Callable[[], AbstractAsyncContextManager[Nursery]]
    now: Callable[[], float]
    clock: Callable[[], Callable[[], float]]
    """Returns the `now` function of this run, which is faster."""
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
    """Waits until `wake` is called. If the task is cancelled, it calls its argument, which returns `abort_succeeded` to
    end the wait, or `abort_failed` to go on waiting."""
    wake: Callable[[Any], None]
    """Wakes a task that waits in `wait`."""
    from_thread: Callable[[], Callable[[Callable[[], object]], object]]
    """Returns a function by which any thread has this run call a function. It raises `RuntimeError` after the run."""
    abort_succeeded: object
    abort_failed: object
    spawn: Callable[..., object]
    """Starts a task that runs until the event loop ends. It takes a `name`."""
    wait_readable: Callable[[int], Awaitable[object]]
    wait_writable: Callable[[int], Awaitable[object]]
    notify_closing: Callable[[int], None]
    poller: Callable[[], Poller | None]
    """Returns what reads the sockets of links, or None if the system has no `epoll` for it."""
    cancelled: type[BaseException]
    closed: type[Exception]
    """Raised in a task that waits for a file that is closed."""
    busy: type[Exception]
    """Raised in a second task where only one may wait."""
    nests_scopes: bool = True
    """True if a task must leave its scopes in reverse order."""
    finish: Callable[[Awaitable[object]], Awaitable[object]] = lambda work: work
    """Awaits a program's work. If that swallows a cancellation of its caller, this raises it again."""
    is_cancelled: Callable[[], bool] = lambda: True
    """Returns whether a cancellation that the task has got is meant to end it, and forgets any other.

    Under Trio, each is. Under asyncio, a program's work can cancel its own task, or await a cancelled one.
    """
    closed_check: Callable[[], Callable[[], bool]] = lambda: bool
    """Returns a function by which any thread asks whether this run has ended for good."""
    forget: Callable[[Any], None] = lambda task: None
    """Drops coord's references to a task that will never run again."""
    check_sockets: Callable[[], None] = lambda: None
    """Raises `RuntimeError` if the running loop cannot wait for sockets."""

    def within(self, seconds: float, *, shield: bool = False) -> Scope:
        """Return a scope that is cancelled after `seconds`."""
        return self.scope(deadline=self.now() + seconds if seconds != math.inf else math.inf, shield=shield)
