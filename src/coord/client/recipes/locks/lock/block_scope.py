"""The cancel scope that interrupts the body of an `async with` statement when its lock is lost."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar

from coord.client.recipes.lock.held import Held
from coord.loops.current import weak_task
from coord.loops.loop import Loop

_innermost: ContextVar[BlockScope | None] = ContextVar("innermost", default=None)
"""The innermost `BlockScope` that the current task has entered. A child task inherits the value from its parent, so
code that reads it must check which task the scope belongs to."""


class BlockScope:
    """Cancels the body of an `async with` statement when its lock is lost.

    Trio's cancel scopes must be exited in reverse order, but locks can be released in any order: a program may take the
    next lock before it releases the previous one. So under Trio, the scope of a lock that is released early stays open,
    and is never cancelled, until the scopes inside it have ended. Under asyncio it is exited at once, because a
    suspended generator could keep an inner scope open indefinitely.
    """

    __slots__ = ("_has_ended", "_is_open", "_loop", "_outer", "_task", "misuse", "scope")

    def __init__(self, loop: Loop) -> None:
        self.scope = loop.scope()
        self._loop = loop
        self.misuse: RuntimeError | None = None
        """The error that the event loop raised when this scope was exited, because the program still had one of its own
        cancel scopes or nurseries open inside it. The release re-raises it."""
        self._task = weak_task(loop.task())
        self._outer: BlockScope | None = None
        self._has_ended = self._is_open = False

    def cancel(self) -> None:
        """Cancel the body of the lock's `async with` statement, unless it has already ended."""
        if not self._has_ended:
            self.scope.cancel()

    async def end_block(
        self, held: Held, error: BaseException | None, release: Callable[[], Awaitable[object]]
    ) -> bool:
        """Do the work of `__aexit__`: release the lock, and return whether no exception is left to propagate.

        If the lock was lost, raise the error for that loss, unless the block raised an unrelated `error`, which takes
        precedence.
        """
        left = held._error_of_block(None if error is None else self.leave_with(error))
        await release()
        if left is not None and left is not error:
            raise left
        return left is None

    def require_own_task(self, name: str) -> None:
        """Raise `RuntimeError` if a task tries to exit a lock's block that another, still running task has entered.

        Async generators are exempt, because they can move between tasks.
        """
        if (task := self._task()) is None or task is self._loop.task() or self._loop.has_ended(task):
            return
        # An async generator may exit the block in another task: asyncio closes a dropped generator in a new task.
        if not is_in_async_generator():
            holder = self._loop.name_of(task)
            raise RuntimeError(f"{name} is held by {holder}: only the task that entered its block may exit that block")
        self._has_ended = True
        # Trio raises `RuntimeError` if another task exits a scope. That is ignored, because Trio does not support
        # generators that yield inside a cancel scope anyway.
        with suppress(RuntimeError):
            self._exit()

    def enter(self) -> None:
        """Enter the scope."""
        self.scope.__enter__()
        self._is_open = True
        if self._loop.nests_scopes:
            self._outer = _innermost.get()
            _innermost.set(self)

    def leave(self) -> None:
        """Mark the block as ended, and exit its cancel scope if that is still open.

        Under Trio, the exit is deferred until the scopes of all locks that were taken inside this block have ended too.
        """
        self._has_ended = True
        if not self._loop.nests_scopes:
            self._exit()
        while (inner := _innermost.get()) is not None and inner._has_ended and inner._task == self._task:
            _innermost.set(inner._outer)
            try:
                inner._exit()
            except RuntimeError as error:
                self.misuse = error

    def leave_with(self, error: BaseException) -> BaseException | None:
        """Exit the cancel scope with the exception `error`, and return the exception that should still propagate.

        The scope swallows its own cancellation, and then the result is None. If the scope cannot be exited here,
        `error` is returned unchanged.
        """
        if not self._is_open or self._task() is not self._loop.task():
            return error
        if self._loop.nests_scopes:
            inner = _innermost.get()
            while inner is not None and not inner._is_open:
                inner = inner._outer
            if inner is not self:
                return error
            _innermost.set(self._outer)
        self._is_open = False
        try:
            return None if self.scope.__exit__(type(error), error, error.__traceback__) else error
        except BaseException as rest:
            return rest

    def _exit(self) -> None:
        if self._is_open:
            self._is_open = False
            self.scope.__exit__(None, None, None)


def is_in_async_generator() -> bool:
    """Return whether an async generator is on the call stack.

    A generator can be resumed by different tasks, so it may exit a `with` block in another task than it entered it in.
    """
    frame = inspect.currentframe()
    while frame is not None and not frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
        frame = frame.f_back
    return frame is not None
