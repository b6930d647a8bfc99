"""Checks that a work function is plain for the blocking client, and async for the async client.

An async function in a thread would appear to succeed without running. A plain function on the async client would run,
and then appear to fail.
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import pairwise
from types import CodeType
from typing import Final

_YIELDS: Final = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_AWAITABLE: Final = inspect.CO_COROUTINE | inspect.CO_ITERABLE_COROUTINE
_LOADS_CONSTANT: Final = "LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT"
"""Small numbers have an instruction of their own, and so have None, True and a few others."""
TAKES_PLAIN: Final = "with the blocking client, the work must be a regular function"
TAKES_ASYNC: Final = "with the async client, the work must be an async function"


def require_plain(work: object) -> None:
    """Raise `TypeError` unless `work` is a plain callable, and not a coroutine function or a generator function."""
    code = _code_of(work)
    if not callable(work) or inspect.iscoroutinefunction(work) or (code and code.co_flags & (_YIELDS | _AWAITABLE)):
        raise TypeError(f"{TAKES_PLAIN}, not an async function or a generator, but got {work!r:.60}")


def require_async(work: object) -> None:
    """Raise `TypeError` if `work` certainly cannot return an awaitable.

    A plain lambda or wrapper is accepted, because it may return the result of an async call.
    """
    code = _code_of(work)
    if callable(work) and (code is None or code.co_flags & _AWAITABLE):
        return
    if code is None or code.co_flags & _YIELDS or _returns_only_constants(code):
        raise TypeError(f"{TAKES_ASYNC}, not {work!r:.60}: write 'async def', or use connect_sync")


def require_one_argument(work: Callable[..., object]) -> None:
    """Raise `TypeError` unless `work` can be called with one argument.

    Otherwise every call would fail, and all items of a queue would end up being set aside.
    """
    try:
        with suppress(ValueError):  # some builtins have no signature
            inspect.signature(work, follow_wrapped=False).bind(None)
    except TypeError:
        raise TypeError(
            f"the work function must accept one argument (the item, partition or run), but {work!r:.60} does not"
        ) from None


def is_undone(result: object) -> bool:
    """Return whether a work function returned a coroutine or a generator, whose body has therefore not run.

    A coroutine is closed, to avoid the "never awaited" warning.
    """
    if inspect.iscoroutine(result):
        result.close()
    return inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result)


def require_done(result: object) -> None:
    """Raise `TypeError` if plain work returned a coroutine or a generator, as a lambda around an async call does."""
    if is_undone(result):
        raise TypeError(f"{TAKES_PLAIN}, but it returned {result!r:.60}, which would never run")


def _code_of(work: object) -> CodeType | None:
    """Return the code object that calling `work` executes first, or None if it is not written in Python.

    This does not follow `__wrapped__`, because a decorator can turn an async function into a plain one, or the reverse.
    """
    while isinstance(work, partial) or inspect.ismethod(work):
        work = work.func if isinstance(work, partial) else work.__func__
    function = work if inspect.isfunction(work) else inspect.getattr_static(type(work), "__call__", None)
    return function.__code__ if inspect.isfunction(function) else None


def _returns_only_constants(code: CodeType) -> bool:
    """Return whether the function's bytecode can only return constants, and so never an awaitable.

    That includes a function without a `return` statement. If the bytecode is not recognized, the result is False.
    """
    are_constant = [
        one.opname == "RETURN_CONST" or (before.opname in _LOADS_CONSTANT and not one.is_jump_target)
        for before, one in pairwise(dis.get_instructions(code))
        if one.opname.startswith("RETURN_")
    ]
    return bool(are_constant) and all(are_constant)
