"""Ends a `with` block whose `__exit__` Ctrl-C has interrupted at its very start (S26).

Python handles signals when a function starts, which is before any `try` in it. But a `with` statement looks `__exit__`
up before it enters, and drops it when it ends in any way. So each statement gets an `__exit__` of its own, and a weak
reference to that reports the end.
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
_LOOKUP_BY_WITH: Final = opmap.get("BEFORE_WITH") or opmap.get("LOAD_SPECIAL")  # the latter since Python 3.14
_latest: Final = threading.local()
"""Its `statement` is a weak reference to the one that this thread is about to enter."""


class Statement(partial[None]):
    """The `__exit__` of one `with` statement. Python would drop a bound method before calling it."""

    frame: FrameType

    @property
    def is_in_coroutine(self) -> bool:
        """True if the statement stands in an `async def`, and so needs its event loop to reach its end."""
        return bool(self.frame.f_code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR))

    def at_end(self, clean_up: Callable[[], object]) -> object:
        """Have a function called at the end of the statement, unless the result is dropped before."""
        frame = self.frame

        def end(_: object) -> None:
            # The garbage collector reports a generator's statement before the rest of its block has run.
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
            return MethodType(self._method, manager)  # other code may drop it while the block goes on
        statement = Statement(self._method, manager)
        statement.frame = frame
        _latest.statement = weakref.ref(statement)
        return statement


def watched_exit(method: Method) -> Method:
    """Decorate an `__exit__`, so that its `__enter__` can call `take_statement`."""
    return cast("Method", _Exit(method))


def take_statement(manager: object) -> Statement | None:
    """Return the statement that is entering `manager`, if any. Call it before a wait lets other greenlets run."""
    reference = vars(_latest).pop("statement", None)
    statement: Statement | None = None if reference is None else reference()
    return statement if statement is not None and statement.args[0] is manager else None
