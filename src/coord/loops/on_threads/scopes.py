"""Cancel scopes and nurseries, as Trio has them."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Coroutine
from types import TracebackType
from typing import Any, Self, cast

from coord.loops.on_threads.scheduler import Cancelled, CancelStatus, Scheduler, Task, Timer
from coord.loops.primitives import ABORT_FAILED


class Scope(CancelStatus):
    """A cancel scope, as in Trio: a block that can be cancelled, or that is shielded from outside cancellation."""

    __slots__ = ("_deadline", "_scheduler", "_task", "_timer", "cancelled_caught")

    def __init__(self, scheduler: Scheduler, *, deadline: float = math.inf, shield: bool = False) -> None:
        self._scheduler = scheduler
        self._deadline = deadline
        self.is_shield = shield
        self.cancel_called = self.cancelled_caught = False
        self.outer = None
        self._task: Task | None = None
        self._timer: Timer | None = None

    def __enter__(self) -> Self:
        task = self._task = self._scheduler.current
        assert task is not None
        self.outer = task.scope
        task.scope = self
        if self._deadline != math.inf:
            self.deadline = self._deadline
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        if self._timer is not None:
            self._scheduler.cancel_timer(self._timer)
            self._timer = None
        self._unlink()
        self._task = None
        if isinstance(error, Cancelled) and self.cancel_called:
            # Swallow the exception, unless a cancellation of an outer scope reaches this block too. In that case let it
            # propagate, so that it ends the outer block as well.
            self.cancelled_caught = self.is_shield or self.outer is None or not self.outer.is_cancelled()
        return self.cancelled_caught and isinstance(error, Cancelled)

    def _unlink(self) -> None:
        """Remove this scope from its task's chain of nested scopes.

        It need not be the innermost scope, because an application may exit its blocks out of order.
        """
        task = self._task
        assert task is not None
        if task.scope is self:
            task.scope = self.outer
            return
        inner = task.scope
        while inner is not None and inner.outer is not self:
            inner = inner.outer
        if inner is not None:
            inner.outer = self.outer

    @property
    def deadline(self) -> float:
        """When the block is cancelled, by the clock of the event loop."""
        return self._deadline

    @deadline.setter
    def deadline(self, deadline: float) -> None:
        self._deadline = deadline
        if self._task is not None:
            if self._timer is not None:
                self._scheduler.cancel_timer(self._timer)
            self._timer = self._scheduler.at(deadline, self.cancel) if deadline != math.inf else None

    def cancel(self) -> None:
        """Cancel the block."""
        if not self.cancel_called:
            self.cancel_called = True
            self._scheduler.deliver_cancellations()


class Nursery:
    """A group of tasks, as in Trio. Its `async with` block does not exit until all its tasks have ended."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.cancel_scope = Scope(scheduler)
        self.child_tasks: set[Task] = set()
        self._scheduler = scheduler
        self._errors: list[BaseException] = []
        self._parent: Task | None = None

    def start_soon(self, function: Callable[..., Awaitable[object]], /, *args: Any) -> None:
        """Start a task."""
        started = cast("Coroutine[Any, Any, object]", function(*args))
        self.child_tasks.add(self._scheduler.start(started, self.cancel_scope, self._ended))

    def _ended(self, task: Task, _: object, error: BaseException | None) -> None:
        self.child_tasks.discard(task)
        if error is not None and not isinstance(error, Cancelled):
            self._errors.append(error)
            self.cancel_scope.cancel()
        if not self.child_tasks and self._parent is not None:
            self._scheduler.wake(self._parent)

    async def __aenter__(self) -> Self:
        self.cancel_scope.__enter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        if error is not None:
            self.cancel_scope.cancel()
        self._parent = self._scheduler.current
        while self.child_tasks:
            # Keep waiting even if this task is cancelled. The cancellation reaches the child tasks through their
            # scopes, and the last child to end wakes this task.
            await self._scheduler.wait(lambda _: ABORT_FAILED)
        is_caught = self.cancel_scope.__exit__(kind, error, trace)
        if self._errors:
            errors = [*self._errors, *([error] if isinstance(error, Exception) else [])]
            raise BaseExceptionGroup("background tasks of a coord client have failed", errors)
        return is_caught
