"""Starts tasks under asyncio in such a way that they begin only after their creator has yielded, as in Trio.

The client relies on that: a function may start a task, and only then finish the state that the task reads. But an
application may set a task factory that runs a task's first step at once, such as `asyncio.eager_task_factory`.
"""

from __future__ import annotations

import asyncio
from asyncio import Task
from collections.abc import Awaitable, Callable, Coroutine
from inspect import CORO_CREATED, getcoroutinestate, iscoroutine
from typing import Any, Final, cast

from coord.loops.on_asyncio.scopes import current_task

_postponed: Final[set[Task[Any]]] = set()
"""The tasks that a factory has started eagerly, and that have not called their function yet."""


def start_task(function: Callable[..., Awaitable[object]], *args: Any, name: str | None = None) -> Task[Any]:
    """Create a task with the loop's task factory. `function` begins to run in the next pass of the loop."""
    loop = asyncio.get_running_loop()
    if loop.get_task_factory() is None:
        return loop.create_task(cast("Coroutine[Any, Any, object]", function(*args)), name=name)
    is_created = False

    async def coord_task() -> None:
        if not is_created:
            _postponed.add(own := current_task())
            try:
                await asyncio.sleep(0)
            finally:
                _postponed.discard(own)
        await function(*args)

    task = loop.create_task(coord_task(), name=name)
    is_created = True
    return task


def has_started(task: Task[Any]) -> bool:
    """Return whether the function of a task from `start_task` has begun to run."""
    coroutine = task.get_coro()
    return task not in _postponed and (not iscoroutine(coroutine) or getcoroutinestate(coroutine) != CORO_CREATED)
