"""Cleans up after a `with` block whose `__exit__` was interrupted by Ctrl-C before its first line ran (S26).

Python checks for signals when a function starts, before any `try` in that function can catch the exception. The
workaround relies on the fact that a `with` statement looks up `__exit__` before entering, and drops that reference
however it ends. So each statement gets its own `__exit__` object, and a weak reference callback on that object signals
that the statement has ended.
"""

from __future__ import annotations

import sys
import threading
import weakref
from collections.abc import Callable
from functools import partial
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE
from opcode import opmap
from types import FrameType, MethodType
from typing import Final, TypeVar, cast

Method = TypeVar("Method", bound=Callable[..., None])
# The opcode with which a `with` statement looks up `__exit__`. It is `LOAD_SPECIAL` from Python 3.14 on, and
# `BEFORE_WITH` in earlier versions.
_LOOKUP_BY_WITH: Final = opmap.get("BEFORE_WITH") or opmap.get("LOAD_SPECIAL")
_latest: Final = threading.local()
"""Thread-local state. Its `statement` attribute is a weak reference to the `Statement` of the `with` statement that
this thread is about to enter."""


class Statement(partial[None]):
    """The `__exit__` callable of one execution of a `with` statement, which lives exactly as long as that statement.

    A bound method would not do, because Python unpacks and frees it before making the call.
    """

    frame: FrameType

    @property
    def is_in_coroutine(self) -> bool:
        """True if the `with` statement is in an `async def`, so that it can only end while its event loop runs."""
        return bool(self.frame.f_code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR))

    def at_end(self, clean_up: Callable[[], object]) -> object:
        """Arrange for `clean_up` to be called when the `with` statement ends.

        The caller must keep the returned weak reference. Dropping it cancels the callback.
        """
        frame = self.frame

        def end(_: object) -> None:
            # This callback fires when the `with` statement's `__exit__` object is freed. Clean up only if the frame
            # that runs the statement freed it. When a suspended generator is garbage collected, the callback fires
            # before the rest of its block has run, and the normal exit is still to come.
            if sys._getframe().f_back is frame:
                clean_up()

        return weakref.ref(self, end)


class _Exit:
    def __init__(self, method: Callable[..., None]) -> None:
        self._method = method

    def __get__(self, manager: object, kind: type | None = None) -> Callable[..., None]:
        if manager is None:
            return self._method
        frame = sys._getframe(1)
        if frame.f_code.co_code[frame.f_lasti] != _LOOKUP_BY_WITH:
            # `__exit__` is being looked up by other code than a `with` statement, so return an ordinary bound method.
            # Such code may drop the method while the block is still running, so its being freed would not show that the
            # block has ended.
            return MethodType(self._method, manager)
        statement = Statement(self._method, manager)
        statement.frame = frame
        _latest.statement = weakref.ref(statement)
        return statement


def watched_exit(method: Method) -> Method:
    """Decorate an `__exit__`, so that its `__enter__` can call `take_statement`."""
    return cast("Method", _Exit(method))


def take_statement(manager: object) -> Statement | None:
    """Return the `with` statement that is entering `manager` on this thread, or None if there is none.

    Call this before anything that blocks, because another greenlet could then overwrite the thread-local record.
    """
    reference = vars(_latest).pop("statement", None)
    statement: Statement | None = None if reference is None else reference()
    return statement if statement is not None and statement.args[0] is manager else None
