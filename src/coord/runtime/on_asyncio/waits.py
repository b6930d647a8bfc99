"""Pauses of tasks under asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from coord.runtime.on_asyncio.scopes import ABORT_FAILED, ABORT_SUCCEEDED, current_task, is_to_be_told, wait, wake


def _leave(_: object) -> object:
    return ABORT_SUCCEEDED


async def sleep_forever() -> None:
    """Wait until the task is cancelled."""
    await wait(_leave)


async def sleep_until(deadline: float) -> None:
    """Wait until `deadline`, by the clock of the event loop."""
    task = current_task()
    timer = task.get_loop().call_at(deadline, wake, task)
    try:
        await wait(_leave)
    finally:
        timer.cancel()


async def sleep(seconds: float) -> None:
    """Wait for `seconds`."""
    await sleep_until(now() + seconds)


async def checkpoint(abort: Callable[[object], object] = _leave) -> None:
    """Let other tasks run."""
    task = current_task()
    task.get_loop().call_soon(wake, task)
    await wait(abort)


async def shielded_checkpoint() -> None:
    """Let other tasks run. A cancellation is delivered later."""
    await checkpoint(lambda _: ABORT_FAILED)


async def checkpoint_if_cancelled() -> None:
    """Wait only if a cancellation is pending. A task that has received one may go on and clean up."""
    if is_to_be_told():
        await checkpoint()


def now() -> float:
    """Return the time of the event loop's clock."""
    return asyncio.get_running_loop().time()
