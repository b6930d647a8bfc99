"""Waiting and Trio-style cancel scopes under asyncio.

A cancelled task gets one `CancelledError`, as usual in asyncio, and may wait again while it cleans up. Under Trio, it
would get an exception at each wait. On both loops, work that must be finished runs in a shielded scope. A cancellation
that arrives during a shielded scope is held back, and delivered afterwards.

anyio has such scopes too, but it raises a cancellation again at every `await`, as Trio does. The cancellation for a
lost lock would then break the cleanup code of a program that was written for asyncio.
"""

from __future__ import annotations

import asyncio
import math
import sys
from asyncio import CancelledError, Future, Task
from collections.abc import Callable
from types import TracebackType
from typing import Any, Final, Self, cast

from coord.loops.primitives import ABORT_FAILED


class _Parked:
    """The state of a task that is suspended in `wait`."""

    __slots__ = ("cancelled_by", "future", "is_woken")

    def __init__(self, future: Future[None]) -> None:
        self.future = future
        self.is_woken = False
        self.cancelled_by: tuple[Scope, ...] = ()
        """The scopes that have cancelled the task during this wait."""


_parked: Final[dict[Task[Any], _Parked]] = {}
_innermost: Final[dict[Task[Any], Scope]] = {}
"""The innermost scope of each task."""
_cancelled: Final[dict[Task[Any], set[Scope]]] = {}
"""The open scopes that are cancelled, for the few tasks that have any. Each held lock is a scope, so the other tasks
must not search all their scopes at each call."""


def current_task() -> Task[Any]:
    """Return the current task."""
    return cast("Task[Any]", asyncio.current_task())


# ---- waiting


async def wait(abort: Callable[[Any], Any]) -> None:
    """Wait until `wake` is called for this task: see `Loop.wait`."""
    task = current_task()
    is_held = holds_foreign = False
    try:
        while True:
            parked = _parked[task] = _Parked(task.get_loop().create_future())
            cancelling = task.cancelling()
            try:
                await parked.future
            except CancelledError as error:
                shield = _shield_of(task)
                if shield is None and abort(None) is not ABORT_FAILED:
                    raise
                for scope in parked.cancelled_by:
                    scope.withdraw()
                is_foreign = (not parked.cancelled_by or task.cancelling() > cancelling) and _is_delivered_once(error)
                if shield is not None:
                    shield.holds_foreign |= is_foreign
                else:
                    is_held = True
                    holds_foreign = holds_foreign or is_foreign
                if not parked.is_woken:
                    continue
            return
    finally:
        _parked.pop(task, None)
        if is_held:
            _redeliver(task)
        if holds_foreign:
            _redeliver_foreign(task)


def _is_delivered_once(error: CancelledError) -> bool:
    """Return False if the cancellation comes from anyio, which Starlette and FastAPI use.

    A held-back cancellation normally has to be delivered again later. But anyio repeats its cancellations at each wait
    by itself. If coord repeated one too, it could interrupt code that anyio shields.
    """
    anyio = sys.modules.get("anyio")
    if anyio is None:
        return True
    # Since version 4, anyio marks its own cancellations by their message. The wording varies between versions, so match
    # only this part.
    if "cancel scope" in str(error):
        return False
    return not hasattr(anyio, "open_cancel_scope") or anyio.current_effective_deadline() > anyio.current_time()


def wake(task: Task[Any]) -> None:
    """Wake a waiting task. For other tasks this does nothing."""
    parked = _parked.get(task)
    if parked is not None:
        parked.is_woken = True
        if not parked.future.done():
            parked.future.set_result(None)


def _shield_of(task: Task[Any]) -> Scope | None:
    """Return the scope that shields a task from a cancellation, or None."""
    scope = _innermost.get(task)
    while scope is not None and not scope.cancel_called:
        if scope.is_shield:
            return scope
        scope = scope.outer
    return None


def is_cancel_pending() -> bool:
    """Return True if the current task is cancelled, but has not received the error yet."""
    task = current_task()
    scope = _innermost.get(task) if task in _cancelled else None
    while scope is not None and not scope.is_due and not scope.is_shield:
        scope = scope.outer
    return scope is not None and scope.is_due


def delivered_to(task: Task[Any]) -> int:
    """Return how many of the cancellations counted by `task.cancelling()` came from coord's own cancel scopes."""
    count = 0
    scope = _innermost.get(task)
    while scope is not None:
        count += scope.cancel_called and not scope.is_due
        scope = scope.outer
    return count


def _redeliver(task: Task[Any]) -> None:
    """Cancel `task` for each of its cancel scopes that has been cancelled, but has not interrupted it yet."""
    scope = _innermost.get(task)
    while scope is not None:
        if scope.is_due:
            scope.deliver()
        scope = scope.outer


def _redeliver_foreign(task: Task[Any]) -> None:
    """Deliver a cancellation from outside coord that was held back from a task, unless it has been withdrawn.

    While it is held back, it stays in the task's `cancelling()` count, because a drop in that count is the only sign
    that its sender has called `uncancel`.
    """

    def check(cancelling: int) -> None:
        # If the task's `cancelling()` count has risen, a timeout expired in the same loop iteration in which a
        # postponed cancellation from outside coord was delivered. Both produce a single `CancelledError`, which the
        # timeout takes for its own and swallows. So deliver the outside cancellation again.
        if task.cancelling() > cancelling:
            _redeliver_foreign(task)

    def deliver() -> None:
        if task.done() or not task.cancelling():
            return
        if (shield := _shield_of(task)) is not None:
            shield.holds_foreign = True
            return
        task.get_loop().call_soon(check, task.cancelling())
        task.uncancel()
        task.cancel()

    task.get_loop().call_soon(deliver)


# ---- scopes


def forget(task: Task[Any]) -> None:
    """Drop all references to a task that will never run again.

    A suspended generator may still hold open cancel scopes of the task, so those scopes are detached from it.
    """
    _parked.pop(task, None)
    scope = _innermost.pop(task, None)
    while scope is not None:
        scope.detach()
        scope = scope.outer


class Scope:
    """A block that can be cancelled like `asyncio.timeout`, or that is protected from outside cancellation."""

    __slots__ = (
        "_cancelling",
        "_deadline",
        "_is_active",
        "_is_delivered",
        "_task",
        "_timer",
        "cancel_called",
        "cancelled_caught",
        "holds_foreign",
        "is_shield",
        "outer",
    )

    def __init__(self, *, deadline: float = math.inf, shield: bool = False) -> None:
        self._deadline = deadline
        self.is_shield = shield
        self.holds_foreign = False
        """True if this shielded scope has held back a cancellation from outside coord, which it must deliver on
        exit."""
        self.cancel_called = self.cancelled_caught = False
        self.outer: Scope | None = None
        self._is_active = self._is_delivered = False
        self._cancelling = 0
        self._task: Task[Any] | None = None
        """The task that entered the scope. It is None before that, and once the block or the task has ended."""
        self._timer: asyncio.TimerHandle | None = None

    def __enter__(self) -> Self:
        task = self._task = current_task()
        self.outer = _innermost.get(task)
        if self.outer is None:
            task.add_done_callback(forget)
        _innermost[task] = self
        self._cancelling = task.cancelling()
        self._is_active = True
        if self.cancel_called:
            self._begin_to_cancel()
        elif self._deadline != math.inf:
            self.deadline = self._deadline
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        task = self._task
        self.detach()
        if self._timer is not None:
            self._timer.cancel()
        if task is None:
            return False
        self._unlink(task)
        if self.is_shield:
            _redeliver(task)
        if self.holds_foreign:
            _redeliver_foreign(task)
        if self._is_delivered and task.uncancel() <= self._cancelling and isinstance(error, CancelledError):
            self.cancelled_caught = True
        return self.cancelled_caught

    def detach(self) -> None:
        """Deactivate the scope, and drop its reference to the task so that it does not keep the task alive."""
        if self.cancel_called and self._task is not None:
            _cancelled[self._task].discard(self)
            if not _cancelled[self._task]:
                del _cancelled[self._task]
        self._is_active = False
        self._task = None

    def _unlink(self, task: Task[Any]) -> None:
        inner = _innermost.get(task)
        if inner is self:
            if self.outer is None:
                del _innermost[task]
                task.remove_done_callback(forget)
            else:
                _innermost[task] = self.outer
            return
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
        if self._is_active and self._task is not None:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._task.get_loop().call_at(deadline, self.cancel) if deadline != math.inf else None

    @property
    def is_due(self) -> bool:
        """Return True if the block is cancelled, but its task has not received the error yet."""
        return self.cancel_called and not self._is_delivered

    def cancel(self) -> None:
        """Cancel the block."""
        if not self.cancel_called:
            self.cancel_called = True
            self._begin_to_cancel()

    def _begin_to_cancel(self) -> None:
        if self._task is not None:
            _cancelled.setdefault(self._task, set()).add(self)
        self.deliver()

    def withdraw(self) -> None:
        """Call `uncancel` on the task and mark this scope's cancellation as undelivered, to postpone it.

        If it stayed in the task's `cancelling()` count, a timeout that starts later would include it in its baseline
        count, and would mistake the `CancelledError` for its own when it is finally delivered.
        """
        self._is_delivered = False
        current_task().uncancel()

    def deliver(self) -> None:
        """Cancel the task, unless this scope has done that already."""
        if not self._is_active or self._is_delivered or self._task is None:
            return
        if self._task is asyncio.current_task():
            # A task is cancelling itself. `Task.cancel` would raise at its next wait, which may come after the end of
            # this block. So try again from the event loop, when the task is waiting.
            self._task.get_loop().call_soon(self.deliver)
            return
        self._is_delivered = True
        if (parked := _parked.get(self._task)) is not None:
            parked.cancelled_by += (self,)
        self._task.cancel()
