"""Starts the background tasks that all links in one Trio run share, such as the poller.

Under `supervise`, they run in its nursery. A client library owns no nursery, so there they are Trio system tasks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

_NURSERY: Final[trio.lowlevel.RunVar[trio.Nursery | None]] = trio.lowlevel.RunVar("coord.loops.shared_tasks", None)


def spawn(function: Callable[..., Awaitable[object]], *args: object, name: str | None = None) -> None:
    """Start a shared background task, in the nursery of `supervise` if there is one, or else as a system task."""
    nursery = _NURSERY.get()
    (trio.lowlevel.spawn_system_task if nursery is None else nursery.start_soon)(function, *args, name=name)


async def supervise[T](main: Callable[[], Awaitable[T]]) -> T:
    """Run `main` with a nursery for the shared background tasks.

    The tasks are cancelled only after `main` has returned, because its links need them in order to close.
    """
    async with trio.open_nursery() as nursery:
        _NURSERY.set(nursery)
        try:
            return await main()
        finally:
            _NURSERY.set(None)
            nursery.cancel_scope.cancel()
