"""Trio's names, as far as the client's tests use them, for the other event loops in virtual time.

`conftest.py` replaces `trio` with `ASYNCIO` or `THREADS` in the test modules. So the same tests run on all three.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any

from coord.errors import BusyError
from coord.loops.current import current_loop
from coord.loops.loop import Scope
from coord.loops.on_asyncio.loop import ASYNCIO as OF_ASYNCIO
from coord.loops.on_threads.scheduler import Cancelled
from simulators.loops.virtual import run_on_asyncio, run_on_threads


class TooSlowError(Exception):
    """Trio's `TooSlowError`, which `fail_after` raises."""


def _virtual() -> Any:
    """Return the loop under test, with its `idle_waiters` and `instruments`."""
    return current_loop().run()


@asynccontextmanager
async def open_nursery() -> AsyncIterator[Any]:
    async with current_loop().nursery() as nursery:

        async def start(function: Callable[..., Awaitable[object]], *args: Any) -> None:
            started = current_loop().event()
            nursery.start_soon(partial(function, *args, task_status=SimpleNamespace(started=started.set)))
            await started.wait()

        nursery.start = start  # type: ignore[attr-defined]
        yield nursery


def move_on_after(seconds: float, *, shield: bool = False) -> Scope:
    return current_loop().within(seconds, shield=shield)


def move_on_at(deadline: float) -> Scope:
    return current_loop().scope(deadline=deadline)


@contextmanager
def fail_after(seconds: float) -> Iterator[Scope]:
    with move_on_after(seconds) as scope:
        yield scope
    if scope.cancelled_caught:
        raise TooSlowError


async def wait_all_tasks_blocked() -> None:
    event = current_loop().event()
    _virtual().idle_waiters.append(event)
    await event.wait()


def _names(play: Callable[..., Any], cancelled: type[BaseException], busy: type[Exception]) -> SimpleNamespace:
    def run(main: Callable[..., Any], *args: Any, clock: object = None) -> Any:
        return play(main, *args)

    return SimpleNamespace(
        run=run,
        Cancelled=cancelled,
        BusyResourceError=busy,
        TooSlowError=TooSlowError,
        CancelScope=lambda **options: current_loop().scope(**options),
        Event=lambda: current_loop().event(),
        Lock=lambda: current_loop().lock(),
        current_time=lambda: current_loop().now(),
        sleep=lambda seconds: current_loop().sleep(seconds),
        sleep_forever=lambda: current_loop().sleep_forever(),
        sleep_until=lambda deadline: current_loop().sleep_until(deadline),
        open_nursery=open_nursery,
        move_on_after=move_on_after,
        move_on_at=move_on_at,
        fail_after=fail_after,
        lowlevel=SimpleNamespace(
            checkpoint=lambda: current_loop().checkpoint(),
            checkpoint_if_cancelled=lambda: current_loop().checkpoint_if_cancelled(),
            current_task=lambda: current_loop().task(),
            add_instrument=lambda instrument: _virtual().instruments.append(instrument),
            remove_instrument=lambda instrument: _virtual().instruments.remove(instrument),
        ),
        testing=SimpleNamespace(wait_all_tasks_blocked=wait_all_tasks_blocked),
    )


ASYNCIO = _names(run_on_asyncio, asyncio.CancelledError, OF_ASYNCIO.busy)
THREADS = _names(run_on_threads, Cancelled, BusyError)
