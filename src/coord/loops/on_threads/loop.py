"""Builds the `Loop` of a blocking client from a `Scheduler`."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from coord.errors import BusyError
from coord.loops.loop import Loop
from coord.loops.on_threads.scheduler import Cancelled, Scheduler
from coord.loops.on_threads.scopes import Nursery, Scope
from coord.loops.primitives import ABORT_FAILED, ABORT_SUCCEEDED, ClosedError, Event, Lock, ParkingLot, abort_at_once


class _Pauses:
    """The loop's sleep and checkpoint functions, with which a task waits for a time or lets other tasks run."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    async def sleep_forever(self) -> None:
        await self._scheduler.wait(abort_at_once)

    async def sleep_until(self, deadline: float) -> None:
        scheduler = self._scheduler
        task = self._scheduler.current
        assert task is not None
        timer = scheduler.at(deadline, partial(scheduler.wake, task))
        try:
            await scheduler.wait(abort_at_once)
        finally:
            scheduler.cancel_timer(timer)

    async def sleep(self, seconds: float) -> None:
        await self.sleep_until(self._scheduler.now() + seconds)

    async def checkpoint_if_cancelled(self) -> None:
        task = self._scheduler.current
        assert task is not None
        if task.scope is not None and task.scope.is_cancelled():
            await self._scheduler.wait(abort_at_once)

    async def checkpoint(self) -> None:
        await self._scheduler.shielded_checkpoint()
        await self.checkpoint_if_cancelled()


def loop_of(scheduler: Scheduler) -> Loop:
    """Return the functions of the event loop that `scheduler` runs."""
    pauses = _Pauses(scheduler)

    def spawn(function: Callable[..., Coroutine[Any, Any, object]], *args: Any, name: str = "") -> None:
        scheduler.start(function(*args), None, lambda *_: None, name)

    loop = Loop(
        event=lambda: Event(loop),
        lock=lambda: Lock(loop),
        parking_lot=lambda: ParkingLot(loop),
        scope=partial(Scope, scheduler),
        nursery=partial(Nursery, scheduler),
        now=scheduler.now,
        clock=lambda: scheduler.now,
        sleep=pauses.sleep,
        sleep_until=pauses.sleep_until,
        sleep_forever=pauses.sleep_forever,
        checkpoint=pauses.checkpoint,
        checkpoint_if_cancelled=pauses.checkpoint_if_cancelled,
        shielded_checkpoint=scheduler.shielded_checkpoint,
        task=lambda: scheduler.current,
        has_ended=lambda task: task.has_ended,
        name_of=lambda task: task.name,
        run=lambda: scheduler,
        wait=scheduler.wait,
        wake=scheduler.wake,
        from_thread=lambda: scheduler.post,
        abort_succeeded=ABORT_SUCCEEDED,
        abort_failed=ABORT_FAILED,
        spawn=spawn,
        wait_readable=scheduler.files.wait_readable,
        wait_writable=scheduler.files.wait_writable,
        notify_closing=scheduler.files.notify_closing,
        poller=lambda: scheduler.files,
        cancelled=Cancelled,
        closed=ClosedError,
        busy=BusyError,
    )
    return loop
