"""Trio's nurseries for asyncio: tasks that end before their block does."""

from __future__ import annotations

import asyncio
from asyncio import CancelledError, Task
from collections.abc import Awaitable, Callable, Coroutine
from inspect import CORO_CREATED, getcoroutinestate, iscoroutine
from types import TracebackType
from typing import Any, Final, Self, cast

from coord.runtime.on_asyncio.scopes import Scope, current_task, delivered_to, wait, wake
from coord.runtime.primitives import abort_at_once


class _NurseryScope(Scope):
    """The scope of a nursery. It also cancels its tasks."""

    __slots__ = ("_has_cancelled_tasks", "tasks")

    def __init__(self) -> None:
        super().__init__()
        self.tasks: set[Task[Any]] = set()
        self._has_cancelled_tasks = False

    @property
    def ends_tasks(self) -> bool:
        """True if its tasks are cancelled, or will be. `asyncio.run` cancels them together with the block's task."""
        return self._has_cancelled_tasks or (self._task is not None and self._task.cancelling() > self._cancelling)

    def cancel(self) -> None:
        """Cancel the block and its tasks."""
        self.cancel_tasks()
        super().cancel()

    def deliver(self) -> None:
        """Cancel the block. Another task may be about to leave it, as asyncio does for a dropped generator."""
        if (task := asyncio.current_task()) is None or task in self.tasks:
            super().deliver()
        elif self._is_active:
            task.get_loop().call_soon(self.deliver)

    def end_block(self) -> None:
        """Do not cancel the task that entered the block, if another one leaves it."""
        self._is_active = self._task is current_task()

    def cancel_tasks(self) -> None:
        """Cancel the tasks. A new one first runs up to its first wait, or its `finally` would never run."""
        self._has_cancelled_tasks = True
        for task in self.tasks:
            if _has_started(task):
                task.cancel()
            else:
                task.get_loop().call_soon(task.cancel)


_scope_of: Final[dict[Task[Any], _NurseryScope]] = {}
"""That of the nursery which has started a task."""


def is_cancelled() -> bool:
    """See `Loop.is_cancelled`.

    A program's work runs in a task of a nursery, and can raise the count of its cancellations. It may cancel the task
    as a timeout. Before Python 3.13, a `TaskGroup` whose child fails does so too, and leaves the count raised.
    """
    task = current_task()
    if (scope := _scope_of.get(task)) is not None and not scope.ends_tasks:
        while task.cancelling() > delivered_to(task):
            task.uncancel()
    return task.cancelling() > 0


def _has_started(task: Task[Any]) -> bool:
    coroutine = task.get_coro()  # None if an eager task has ended at once
    return not iscoroutine(coroutine) or getcoroutinestate(coroutine) != CORO_CREATED


class Nursery:
    """Tasks that end before their block does."""

    def __init__(self) -> None:
        self.cancel_scope = _NurseryScope()
        self._errors: list[BaseException] = []
        self._parent: Task[Any] | None = None
        """The task that waits for the others at the end of the block."""

    @property
    def child_tasks(self) -> set[Task[Any]]:
        """The tasks that are still running."""
        return self.cancel_scope.tasks

    def start_soon(self, function: Callable[..., Awaitable[object]], /, *args: Any) -> None:
        """Start a task."""
        loop = asyncio.get_running_loop()
        task = loop.create_task(cast("Coroutine[Any, Any, object]", function(*args)))
        self.cancel_scope.tasks.add(task)
        _scope_of[task] = self.cancel_scope
        task.add_done_callback(self._ended)
        if self.cancel_scope.cancel_called:
            # The new task runs up to its first wait before it is cancelled.
            loop.call_soon(task.cancel)

    def _ended(self, task: Task[Any]) -> None:
        self.cancel_scope.tasks.discard(task)
        del _scope_of[task]
        if not task.cancelled() and (error := task.exception()) is not None:
            self._errors.append(error)
            self.cancel_scope.cancel()
        if not self.cancel_scope.tasks and self._parent is not None:
            wake(self._parent)

    async def __aenter__(self) -> Self:
        self.cancel_scope.__enter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        raised = error
        scope = self.cancel_scope
        self._parent = current_task()
        scope.end_block()
        while scope.tasks:
            if raised is not None:
                scope.cancel_tasks()
            try:
                await wait(abort_at_once)
            except CancelledError as cancelled:
                raised = raised or cancelled
        is_caught = scope.__exit__(None if raised is None else type(raised), raised, None)
        if self._errors:
            errors = [*self._errors, *([raised] if isinstance(raised, Exception) else [])]
            raise BaseExceptionGroup("tasks of a client have failed", errors)
        if raised is not error and raised is not None and not is_caught:
            raise raised
        return is_caught
