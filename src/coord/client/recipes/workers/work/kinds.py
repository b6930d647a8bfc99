"""Tells plain work from async work. The wrong kind would seem to succeed and do nothing, or work and seem to fail."""

from __future__ import annotations

import dis
import inspect
from functools import partial
from itertools import pairwise
from types import CodeType
from typing import Final

_YIELDS: Final = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_AWAITABLE: Final = inspect.CO_COROUTINE | inspect.CO_ITERABLE_COROUTINE
TAKES_PLAIN: Final = "the blocking client takes a plain function as its work"
TAKES_ASYNC: Final = "the async client takes an async function as its work"


def require_plain(work: object) -> None:
    """Raise `TypeError` unless a thread can run `work`."""
    code = _code_of(work)
    if not callable(work) or inspect.iscoroutinefunction(work) or (code and code.co_flags & (_YIELDS | _AWAITABLE)):
        raise TypeError(f"{TAKES_PLAIN}, not {work!r:.60}")


def require_async(work: object) -> None:
    """Raise `TypeError` if `work` cannot return an awaitable. A lambda or a wrapper around an async call can."""
    code = _code_of(work)
    if callable(work) and (code is None or code.co_flags & _AWAITABLE):
        return
    if code is None or code.co_flags & _YIELDS or _returns_only_constants(code):
        raise TypeError(f"{TAKES_ASYNC}, not {work!r:.60}: write 'async def', or use connect_sync")


def is_undone(result: object) -> bool:
    """Return whether work has returned code that has yet to run. That is dropped."""
    if inspect.iscoroutine(result):
        result.close()
    return inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result)


def require_done(result: object) -> None:
    """Raise `TypeError` if plain work has returned code that has yet to run, as a lambda around an async call does."""
    if is_undone(result):
        raise TypeError(f"{TAKES_PLAIN}, and does not run {result!r:.60}")


def _code_of(work: object) -> CodeType | None:
    """Return the code that a call runs first. It must not follow `__wrapped__`: a decorator may change the kind."""
    while isinstance(work, partial) or inspect.ismethod(work):
        work = work.func if isinstance(work, partial) else work.__func__
    function = work if inspect.isfunction(work) else inspect.getattr_static(type(work), "__call__", None)
    return function.__code__ if inspect.isfunction(function) else None


def _returns_only_constants(code: CodeType) -> bool:
    """A function without `return` is among these. An instruction that this does not know counts as no constant."""
    are_constant = [
        one.opname == "RETURN_CONST" or (before.opname == "LOAD_CONST" and not one.is_jump_target)
        for before, one in pairwise(dis.get_instructions(code))
        if one.opname.startswith("RETURN_")
    ]
    return bool(are_constant) and all(are_constant)
