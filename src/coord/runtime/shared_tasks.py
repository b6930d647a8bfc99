"""Starts the tasks that the links of a Trio run share. A client owns no nursery, so there they are system tasks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import trio

T = TypeVar("T")
_NURSERY: Final[trio.lowlevel.RunVar[trio.Nursery | None]] = trio.lowlevel.RunVar("coord.runtime.shared_tasks", None)


def spawn(function: Callable[..., Awaitable[object]], *args: object, name: str | None = None) -> None:
    """See `Loop.spawn`."""
    nursery = _NURSERY.get()
    (trio.lowlevel.spawn_system_task if nursery is None else nursery.start_soon)(function, *args, name=name)


async def supervise(main: Callable[[], Awaitable[T]]) -> T:
    """Run `main` as the parent of the shared tasks. They end after it, because its links need them to close."""
    async with trio.open_nursery() as nursery:
        _NURSERY.set(nursery)
        try:
            return await main()
        finally:
            _NURSERY.set(None)
            nursery.cancel_scope.cancel()
