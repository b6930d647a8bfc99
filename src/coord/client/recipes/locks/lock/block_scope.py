"""The cancel scope of a lock's block."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar

from coord.client.recipes.locks.lock.state import Held
from coord.runtime.current import weak_task
from coord.runtime.loop import Loop

_innermost: ContextVar[BlockScope | None] = ContextVar("innermost", default=None)
"""The innermost such block of this task. A task that was started inside one inherits it, and must check whose it is."""


class BlockScope:
    """Cancels a block when its lock is lost.

    Trio's cancel scopes must be left in reverse order, but locks need not be: a program may take the next lock before
    it releases the last one. If such a scope ends too early, it stays open without effect until the scopes inside it
    have ended. Under asyncio it is left at once, because a suspended generator may keep a scope inside it open.
    """

    __slots__ = ("_has_ended", "_is_open", "_loop", "_outer", "_task", "misuse", "scope")

    def __init__(self, loop: Loop) -> None:
        self.scope = loop.scope()
        self._loop = loop
        self.misuse: RuntimeError | None = None
        """The event loop's error if the program did not leave one of its own scopes or nurseries before."""
        self._task = weak_task(loop.task())
        self._outer: BlockScope | None = None
        self._has_ended = self._is_open = False

    def cancel(self) -> None:
        """Cancel the block, unless it has ended."""
        if not self._has_ended:
            self.scope.cancel()

    async def end_block(
        self, held: Held, error: BaseException | None, release: Callable[[], Awaitable[object]]
    ) -> bool:
        """Do the work of `__aexit__`: release the lock, and raise its loss unless `error` says more."""
        left = held._error_of_block(None if error is None else self.leave_with(error))
        await release()
        if left is not None and left is not error:
            raise left
        return left is None

    def require_own_task(self, name: str) -> None:
        """Raise `RuntimeError` if another task runs the block. A task that ended without leaving it does not count."""
        if (task := self._task()) is None or task is self._loop.task() or self._loop.has_ended(task):
            return
        # asyncio closes a dropped generator in a task of its own.
        if not is_in_async_generator():
            holder = self._loop.name_of(task)
            raise RuntimeError(f"{name} is held by {holder}: the task that entered it has to leave it")
        self._has_ended = True
        # Trio refuses this. It does not allow a generator to yield inside a scope either.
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
        """Leave the scope after its block has ended, if it is still entered."""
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
        """Leave the scope with an error, and return what remains of the error."""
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
    """Return whether an async generator is among the callers. Its blocks move with it from task to task."""
    frame = inspect.currentframe()
    while frame is not None and not frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
        frame = frame.f_back
    return frame is not None
