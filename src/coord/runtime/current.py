"""Finds the event loop that runs in this thread."""

from __future__ import annotations

import copyreg
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final

from coord.runtime.loop import Loop

_served: Final[ContextVar[Loop | None]] = ContextVar("served", default=None)
"""Not a `threading.local`: all green threads share one that was made before gevent's patch."""


@contextmanager
def serving(loop: Loop) -> Iterator[None]:
    """Make `loop` the event loop of this thread, and of the tasks that start in the block."""
    before = _served.get()
    _served.set(loop)
    try:
        yield
    finally:
        _served.set(before)


def current_loop() -> Loop:
    """Return the running event loop. Raises `RuntimeError` if there is none."""
    if (loop := _served.get()) is not None:
        return loop
    # Trio and asyncio are loaded only by programs that run on them.
    if (trio := sys.modules.get("trio")) is not None and trio.lowlevel.in_trio_run():
        from coord.runtime.on_trio import TRIO

        return TRIO
    from coord.runtime.on_asyncio.loop import current

    return current()


def weak_task(task: object) -> weakref.ref[Any]:
    """Return what stands for a task in tables.

    A failed task keeps its traceback, and with it the generators of its frames. Their locks are released only once
    nothing refers to the task any more.
    """
    reference = weakref.ref(task)
    hash(reference)  # only a reference that was hashed during the task's life can be hashed afterwards
    return reference


def running_task() -> weakref.ref[Any] | None:
    """Return the `weak_task` of Trio or asyncio that runs this code, or None."""
    # asyncio raises the first error without a running loop. Another thread may still be importing the module.
    with suppress(RuntimeError, AttributeError):
        if (trio := sys.modules.get("trio")) is not None and trio.lowlevel.in_trio_run():
            return weak_task(trio.lowlevel.current_task())
        if (asyncio := sys.modules.get("asyncio")) is not None and (task := asyncio.current_task()) is not None:
            return weak_task(task)
    return None


def from_any_thread(call: Callable[[], object]) -> Callable[[], None]:
    """Return a function by which any thread has the running event loop make a call, unless that loop has ended."""
    post = current_loop().from_thread()

    def post_call() -> None:
        with suppress(RuntimeError):
            post(call)

    return post_call


# The copy of an object that holds a loop uses the loop that runs where it is made.
copyreg.pickle(Loop, lambda _: (current_loop, ()))
