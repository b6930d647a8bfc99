"""Waiting and cancellation under asyncio.

A cancelled task gets one `CancelledError`, as usual in asyncio, and may wait again while it cleans up. Under Trio, it
would get one at each wait. Work that must be finished is shielded under both. A cancellation that comes meanwhile is
delivered afterwards.
"""

from __future__ import annotations

import asyncio
import math
import sys
from asyncio import CancelledError, Future, Task
from collections.abc import Callable
from types import TracebackType
from typing import Any, Final, Self, cast

ABORT_SUCCEEDED: Final = object()
ABORT_FAILED: Final = object()


class _Parked:
    """A waiting task."""

    __slots__ = ("future", "is_woken", "told")

    def __init__(self, future: Future[None]) -> None:
        self.future = future
        self.is_woken = False
        self.told: tuple[Scope, ...] = ()
        """The scopes that have cancelled the task during this wait."""


_parked: Final[dict[Task[Any], _Parked]] = {}
_innermost: Final[dict[Task[Any], Scope]] = {}
"""The innermost scope of each task."""


def current_task() -> Task[Any]:
    """Return the current task."""
    return cast("Task[Any]", asyncio.current_task())


# ---- waiting


async def wait(abort: Callable[[Any], Any]) -> None:
    """Wait until `wake` is called for this task: see `Loop.wait`."""
    task = current_task()
    is_held = is_owed = False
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
                for scope in parked.told:
                    scope.take_back()
                is_foreign = (not parked.told or task.cancelling() > cancelling) and _comes_once(error)
                if shield is not None:
                    shield.owes |= is_foreign
                else:
                    is_held, is_owed = True, is_owed or is_foreign
                if not parked.is_woken:
                    continue
            return
    finally:
        _parked.pop(task, None)
        if is_held:
            _tell_again(task)
        if is_owed:
            _hand_on(task)


def _comes_once(error: CancelledError) -> bool:
    """Return False for a cancellation by anyio, which Starlette and FastAPI use.

    anyio cancels again at each wait. If the client delivered it too, it would break into what anyio shields.
    """
    anyio = sys.modules.get("anyio")
    if anyio is None:
        return True
    # Since release 4, anyio knows its own cancellations by their text, whose wording has changed.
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


def is_to_be_told() -> bool:
    """Return True if the current task is cancelled, but has not received the error yet."""
    scope = _innermost.get(current_task())
    while scope is not None and not scope.is_due and not scope.is_shield:
        scope = scope.outer
    return scope is not None and scope.is_due


def _tell_again(task: Task[Any]) -> None:
    """Deliver the cancellations of coord's scopes that were held back from a task."""
    scope = _innermost.get(task)
    while scope is not None:
        if scope.is_due:
            scope.tell()
        scope = scope.outer


def _hand_on(task: Task[Any]) -> None:
    """Deliver a cancellation from outside coord that was held back from a task, unless it was withdrawn.

    It stays in the task's count, because only that shows a withdrawal.
    """

    def look(cancelling: int) -> None:
        # A timeout that began meanwhile has ended in the same pass. It takes the one error for its own.
        if task.cancelling() > cancelling:
            _hand_on(task)

    def tell() -> None:
        if task.done() or not task.cancelling():
            return
        if (shield := _shield_of(task)) is not None:
            shield.owes = True
            return
        task.get_loop().call_soon(look, task.cancelling())
        task.uncancel()
        task.cancel()

    task.get_loop().call_soon(tell)


# ---- scopes


class Scope:
    """A block that can be cancelled like `asyncio.timeout`, or that is protected from outside cancellation."""

    __slots__ = (
        "_cancelling",
        "_deadline",
        "_has_told",
        "_is_active",
        "_task",
        "_timer",
        "cancel_called",
        "cancelled_caught",
        "is_shield",
        "outer",
        "owes",
    )

    def __init__(self, *, deadline: float = math.inf, shield: bool = False) -> None:
        self._deadline = deadline
        self.is_shield = shield
        self.owes = False
        """A cancellation from outside was held back."""
        self.cancel_called = self.cancelled_caught = False
        self.outer: Scope | None = None
        self._is_active = self._has_told = False
        self._cancelling = 0
        self._timer: asyncio.TimerHandle | None = None

    def __enter__(self) -> Self:
        task = self._task = current_task()
        self.outer = _innermost.get(task)
        _innermost[task] = self
        self._cancelling = task.cancelling()
        self._is_active = True
        if self.cancel_called:
            self.tell()
        elif self._deadline != math.inf:
            self.deadline = self._deadline
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        task = self._task
        self._is_active = False
        if self._timer is not None:
            self._timer.cancel()
        self._unlink(task)
        if self.is_shield:
            _tell_again(task)
        if self.owes:
            _hand_on(task)
        if self._has_told and task.uncancel() <= self._cancelling and isinstance(error, CancelledError):
            self.cancelled_caught = True
        return self.cancelled_caught

    def _unlink(self, task: Task[Any]) -> None:
        inner = _innermost.get(task)
        if inner is self:
            if self.outer is None:
                del _innermost[task]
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
        if self._is_active:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._task.get_loop().call_at(deadline, self.cancel) if deadline != math.inf else None

    @property
    def is_due(self) -> bool:
        """Return True if the block is cancelled, but its task has not received the error yet."""
        return self.cancel_called and not self._has_told

    def cancel(self) -> None:
        """Cancel the block."""
        if not self.cancel_called:
            self.cancel_called = True
            self.tell()

    def take_back(self) -> None:
        """Withdraw the cancellation from the task's count while it is held back.

        A later timeout would count it among those from before its start, and take the error for its own.
        """
        self._has_told = False
        self._task.uncancel()

    def tell(self) -> None:
        """Cancel the task, unless it was told already."""
        if not self._is_active or self._has_told:
            return
        if self._task is asyncio.current_task():
            # If the error were delivered now, the task would get it at its next wait, possibly after the end of the
            # block.
            self._task.get_loop().call_soon(self.tell)
            return
        self._has_told = True
        if (parked := _parked.get(self._task)) is not None:
            parked.told += (self,)
        self._task.cancel()
