"""Trio's nurseries for asyncio: groups of tasks whose `async with` block waits until all of them have ended."""

from __future__ import annotations

import asyncio
from asyncio import CancelledError, Task
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Any, Final, Self

from coord.loops.on_asyncio.scopes import Scope, current_task, delivered_to, wait, wake
from coord.loops.on_asyncio.tasks import has_started, start_task
from coord.loops.primitives import abort_at_once


class _NurseryScope(Scope):
    """The cancel scope of a nursery. Cancelling it also cancels the nursery's child tasks."""

    __slots__ = ("_has_cancelled_tasks", "tasks")

    def __init__(self) -> None:
        super().__init__()
        self.tasks: set[Task[Any]] = set()
        self._has_cancelled_tasks = False

    @property
    def ends_tasks(self) -> bool:
        """True if the nursery's child tasks have been cancelled, or are about to be.

        A cancellation of the parent task counts too, because `asyncio.run` cancels the children together with the
        parent, without going through the nursery.
        """
        return self._has_cancelled_tasks or (self._task is not None and self._task.cancelling() > self._cancelling)

    def cancel(self) -> None:
        """Cancel the block and its tasks."""
        self.cancel_tasks()
        super().cancel()

    def deliver(self) -> None:
        """Cancel the task that entered the nursery's block.

        If the caller is a task other than a child of the nursery, the cancellation is postponed by one loop iteration.
        That task may be about to exit the block itself, as happens when asyncio finalizes an abandoned async generator.
        """
        if (task := asyncio.current_task()) is None or task in self.tasks:
            super().deliver()
        elif self._is_active:
            task.get_loop().call_soon(self.deliver)

    def end_block(self) -> None:
        """Deactivate this scope if the block is being exited by a different task than the task that entered it.

        The entering task has moved on by then, and must not be cancelled.
        """
        self._is_active = self._task is current_task()

    def cancel_tasks(self) -> None:
        """Cancel the nursery's child tasks.

        A task that has not started yet is first allowed to run up to its first wait. Otherwise its `finally` clauses
        would never run.
        """
        self._has_cancelled_tasks = True
        for task in self.tasks:
            if has_started(task):
                task.cancel()
            else:
                task.get_loop().call_soon(task.cancel)


_scope_of: Final[dict[Task[Any], _NurseryScope]] = {}
"""For each task that a nursery has started, the cancel scope of that nursery."""


def is_cancelled() -> bool:
    """Return whether the current task is really being cancelled, and clear stray cancellations.

    Application code that runs in a nursery's task can raise the task's `cancelling()` count by itself. It may cancel
    the task as a timeout. Such cancellations are undone, unless the nursery is ending its tasks.
    """
    task = current_task()
    if (scope := _scope_of.get(task)) is not None and not scope.ends_tasks:
        while task.cancelling() > delivered_to(task):
            task.uncancel()
    return task.cancelling() > 0


class Nursery:
    """A group of tasks, as in Trio. Its `async with` block does not exit until all its tasks have ended."""

    def __init__(self) -> None:
        self.cancel_scope = _NurseryScope()
        self._errors: list[BaseException] = []
        self._parent: Task[Any] | None = None
        """The task that is exiting the nursery's block, and waits there for the child tasks to end."""

    @property
    def child_tasks(self) -> set[Task[Any]]:
        """The tasks that are still running."""
        return self.cancel_scope.tasks

    def start_soon(self, function: Callable[..., Awaitable[object]], /, *args: Any) -> None:
        """Start a task."""
        task = start_task(function, *args)
        self.cancel_scope.tasks.add(task)
        _scope_of[task] = self.cancel_scope
        task.add_done_callback(self._ended)
        if self.cancel_scope.cancel_called:
            # The nursery is already cancelled. Cancel the new task through `call_soon`, so that it first runs up to its
            # first wait, and its cleanup code can run.
            task.get_loop().call_soon(task.cancel)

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
            raise BaseExceptionGroup("background tasks of a coord client have failed", errors)
        if raised is not error and raised is not None and not is_caught:
            raise raised
        return is_caught
