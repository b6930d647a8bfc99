"""asyncio as an event loop for links and clients."""

from __future__ import annotations

import asyncio
from asyncio import CancelledError, Task
from collections.abc import Callable, Coroutine
from typing import Any, Final

from coord.runtime.loop import Loop
from coord.runtime.on_asyncio.files import ClosedError, Poller, notify_closing, wait_readable, wait_writable
from coord.runtime.on_asyncio.nursery import Nursery
from coord.runtime.on_asyncio.scopes import ABORT_FAILED, ABORT_SUCCEEDED, Scope, current_task, wait, wake
from coord.runtime.on_asyncio.waits import (
    checkpoint,
    checkpoint_if_cancelled,
    now,
    shielded_checkpoint,
    sleep,
    sleep_forever,
    sleep_until,
)
from coord.runtime.primitives import Event, Lock, ParkingLot

_spawned: Final[set[Task[Any]]] = set()
"""asyncio itself keeps only weak references to tasks."""


class BusyError(RuntimeError):
    """Another task is waiting for the same thing already."""


def spawn(function: Callable[..., Coroutine[Any, Any, object]], *args: Any, name: str | None = None) -> None:
    """Start a task in the background."""
    task = asyncio.get_running_loop().create_task(function(*args), name=name)
    # Such a task may outlive its client by a moment. A program that closes its loop by hand has made no mistake then.
    task._log_destroy_pending = False  # type: ignore[attr-defined]  # asyncio has no public way
    _spawned.add(task)
    task.add_done_callback(_spawned.discard)


def _event() -> Event:
    return Event(ASYNCIO)


def _lock() -> Lock:
    return Lock(ASYNCIO)


def _parking_lot() -> ParkingLot:
    return ParkingLot(ASYNCIO)


ASYNCIO: Final[Loop] = Loop(
    event=_event,
    lock=_lock,
    parking_lot=_parking_lot,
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
    abort_succeeded=ABORT_SUCCEEDED,
    abort_failed=ABORT_FAILED,
    spawn=spawn,
    wait_readable=wait_readable,
    wait_writable=wait_writable,
    notify_closing=notify_closing,
    poller=Poller,
    cancelled=CancelledError,
    closed=ClosedError,
    busy=BusyError,
    nests_scopes=False,
)


def current() -> Loop:
    """Return asyncio's functions. Raises `RuntimeError` if no event loop is running."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError(
            "coord.connect needs an event loop, and none runs here: start the program with trio.run(main) or "
            "asyncio.run(main()), or use coord.connect_sync, whose calls block"
        ) from None
    return ASYNCIO
