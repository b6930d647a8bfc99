"""Implements `Loop`, the interface that coord's links and clients use, on top of asyncio."""

from __future__ import annotations

import asyncio
from asyncio import CancelledError, Task
from asyncio.proactor_events import BaseProactorEventLoop
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

from coord.errors import BusyError
from coord.loops.loop import Loop
from coord.loops.on_asyncio.files import AsyncioPoller, notify_closing, wait_readable, wait_writable
from coord.loops.on_asyncio.nursery import Nursery, is_cancelled
from coord.loops.on_asyncio.scopes import Scope, current_task, forget, is_cancel_pending, wait, wake
from coord.loops.on_asyncio.tasks import start_task
from coord.loops.primitives import ABORT_FAILED, ABORT_SUCCEEDED, ClosedError, Event, Lock, ParkingLot, abort_at_once
from coord.loops.real_timers import with_real_timers
from coord.loops.resumes import reporting_resumes
from coord.system import real_time

_spawned: Final[set[Task[Any]]] = set()
"""Strong references to the running background tasks. asyncio itself keeps only weak references, so a task could
otherwise be garbage-collected."""


async def sleep_forever() -> None:
    """Wait until the task is cancelled."""
    await wait(abort_at_once)


async def sleep_until(deadline: float) -> None:
    """Wait until `deadline`, by the clock of the event loop."""
    task = current_task()
    timer = task.get_loop().call_at(deadline, wake, task)
    try:
        await wait(abort_at_once)
    finally:
        timer.cancel()


async def sleep(seconds: float) -> None:
    """Wait for `seconds`."""
    await sleep_until(now() + seconds)


async def checkpoint(abort: Callable[[object], object] = abort_at_once) -> None:
    """Let other tasks run."""
    task = current_task()
    task.get_loop().call_soon(wake, task)
    await wait(abort)


async def shielded_checkpoint() -> None:
    """Let other tasks run. A cancellation is delivered later."""
    await checkpoint(lambda _: ABORT_FAILED)


async def checkpoint_if_cancelled() -> None:
    """Yield to the event loop only if a cancellation is pending, so that it is raised here.

    A task that has already received its cancellation is not interrupted again, so that it can clean up.
    """
    if is_cancel_pending():
        await checkpoint()


async def finish(work: Awaitable[object]) -> None:
    """Await `work`, and raise a cancellation of the current task again if the work swallowed it.

    If a child task of the work swallows the cancellation, this task never sees a `CancelledError`. So this compares the
    count from `Task.cancelling` before and after.
    """
    task = current_task()
    error = CancelledError()
    before = reached = task.cancelling()

    def note(given: object) -> None:
        nonlocal reached, error
        reached = task.cancelling()
        if isinstance(given, CancelledError):
            error = given  # keep the original: anyio recognizes its own cancellations by their message

    try:
        await reporting_resumes(work, note)
    finally:
        is_still_cancelled = is_cancelled()
    # A timeout inside the work also cancels the task, but calls `uncancel` when it ends. So only a count that is still
    # raised means that the cancellation came from outside.
    if is_still_cancelled and min(reached, task.cancelling()) > before:
        raise error


def now() -> float:
    """Return the time of the event loop's clock."""
    return asyncio.get_running_loop().time()


def spawn(function: Callable[..., Coroutine[Any, Any, object]], *args: Any, name: str | None = None) -> None:
    """Start a task in the background."""
    task = start_task(function, *args, name=name)
    # Suppress asyncio's warning "Task was destroyed but it is pending". A background task may outlive its client by a
    # moment, so an application that closes its loop by hand at that point has done nothing wrong.
    task._log_destroy_pending = False  # type: ignore[attr-defined]  # asyncio has no public way
    _spawned.add(task)
    task.add_done_callback(_spawned.discard)


def check_sockets() -> None:
    """Raise `RuntimeError` under the default loop of Windows, which has no `add_reader`."""
    if isinstance(asyncio.get_running_loop(), BaseProactorEventLoop):
        raise RuntimeError(
            "on Windows, coord.connect cannot use asyncio's default loop: run the program with "
            "asyncio.Runner(loop_factory=asyncio.SelectorEventLoop), or use coord.connect_sync, or WSL"
        )


ASYNCIO: Final[Loop] = Loop(
    event=lambda: Event(ASYNCIO),
    lock=lambda: Lock(ASYNCIO),
    parking_lot=lambda: ParkingLot(ASYNCIO),
    scope=Scope,
    nursery=Nursery,
    now=now,
    clock=lambda: asyncio.get_running_loop().time,
    sleep=sleep,
    sleep_until=sleep_until,
    sleep_forever=sleep_forever,
    checkpoint=checkpoint,
    checkpoint_if_cancelled=checkpoint_if_cancelled,
    shielded_checkpoint=shielded_checkpoint,
    task=current_task,
    has_ended=lambda task: bool(task.done()),
    name_of=lambda task: str(task.get_name()),
    run=asyncio.get_running_loop,
    wait=wait,
    wake=wake,
    from_thread=lambda: asyncio.get_running_loop().call_soon_threadsafe,
    abort_succeeded=ABORT_SUCCEEDED,
    abort_failed=ABORT_FAILED,
    spawn=spawn,
    wait_readable=wait_readable,
    wait_writable=wait_writable,
    notify_closing=notify_closing,
    poller=AsyncioPoller,
    cancelled=CancelledError,
    closed=ClosedError,
    busy=BusyError,
    nests_scopes=False,
    finish=finish,
    is_cancelled=is_cancelled,
    closed_check=lambda: asyncio.get_running_loop().is_closed,
    forget=forget,
    check_sockets=check_sockets,
)
_WITH_REAL_TIMERS: Final = with_real_timers(ASYNCIO, lambda: real_time.monotonic)
_DEFAULT_CLOCKS: Final = ("asyncio.base_events", "freezegun.api")
"""The modules that define `time` for asyncio's own event loops. freezegun replaces that method for `real_asyncio`."""


def current() -> Loop:
    """Return the `Loop` for asyncio. Raises `RuntimeError` if no event loop is running."""
    try:
        running = asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError(
            "coord.connect needs an event loop, and none runs here: start the program with trio.run(main) or "
            "asyncio.run(main()), or use coord.connect_sync, whose calls block"
        ) from None
    # An event loop with a clock of its own, such as a virtual one, keeps that clock.
    if real_time.may_be_faked() and getattr(running.time, "__module__", None) in _DEFAULT_CLOCKS:
        return _WITH_REAL_TIMERS
    return ASYNCIO
