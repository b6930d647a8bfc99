"""Finds the event loop that runs in this thread."""

from __future__ import annotations

import copyreg
import gc
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar
from types import FunctionType
from typing import Any, Final

from coord.loops.loop import Loop

_served: Final[ContextVar[Loop | None]] = ContextVar("served", default=None)
"""The event loop that `serving` has set for this thread. It is not a `threading.local`, because under gevent all green
threads would share one that was created before the monkey patching."""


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
    # Avoid importing Trio or asyncio in programs that do not use them. If Trio is not loaded, it cannot be running.
    if (trio := sys.modules.get("trio")) is not None and trio.lowlevel.in_trio_run():
        from coord.loops.on_trio import current as on_trio

        return on_trio()
    from coord.loops.on_asyncio.loop import current

    return current()


def weak_task(task: object) -> weakref.ref[Any]:
    """Return a weak reference to a task, for use as a key in dicts.

    A strong reference would delay cleanup. A failed task keeps its traceback, and with it the generators in its frames.
    Locks that those generators hold are released only once nothing refers to the task any more.
    """
    reference = weakref.ref(task)
    hash(reference)  # cache the hash now, because a dead weak reference cannot compute it
    return reference


def running_task() -> weakref.ref[Any] | None:
    """Return a weak reference to the current Trio or asyncio task, or None outside of a task."""
    # asyncio raises `RuntimeError` if no loop is running. `AttributeError` occurs if another thread is still importing
    # one of the modules.
    with suppress(RuntimeError, AttributeError):
        if (trio := sys.modules.get("trio")) is not None and trio.lowlevel.in_trio_run():
            return weak_task(trio.lowlevel.current_task())
        if (asyncio := sys.modules.get("asyncio")) is not None and (task := asyncio.current_task()) is not None:
            return weak_task(task)
    return None


def waiting_contexts() -> list[Context]:
    """Return the contexts in which the running Trio or asyncio loop will run code: those of its tasks and callbacks.

    A task that another thread has submitted is left out, because it is a part of that thread's work.
    """
    if (trio := sys.modules.get("trio")) is not None and trio.lowlevel.in_trio_run():
        root = trio.lowlevel.current_root_task()
        tasks = [root]
        for task in tasks:
            tasks.extend(child for nursery in task.child_nurseries for child in nursery.child_tasks)
        # `trio.from_thread.run` starts a system task. The root's last nursery has the main task instead.
        system_nurseries = root.child_nurseries[:-1]
        return [task.context for task in tasks if task.parent_nursery not in system_nurseries]
    asyncio = sys.modules["asyncio"]
    loop = asyncio.get_running_loop()
    # asyncio has no public list of its timers and of the callbacks for sockets, and other loops show none at all.
    # Of the callbacks that are ready, only the timers are sure not to come from another thread.
    ready = tuple(getattr(loop, "_ready", ()))
    waiting = [*getattr(loop, "_scheduled", ()), *(one for one in ready if isinstance(one, asyncio.TimerHandle))]
    # The default loop of Windows has an object of another kind under this name.
    if isinstance(selector := getattr(loop, "_selector", None), sys.modules["selectors"].BaseSelector):
        waiting += gc.get_referents(*(key.data for key in selector.get_map().values()))
    waiting += (task for task in asyncio.all_tasks(loop) if not _reports_to_thread(task))
    # Tasks and handles have `get_context` only from Python 3.12 on.
    return [one for one in gc.get_referents(*waiting) if type(one) is Context]


def _reports_to_thread(task: object) -> bool:
    """Return whether an asyncio task has the callback by which `run_coroutine_threadsafe` passes on its result."""
    return any(type(one) is FunctionType and one.__module__ == "asyncio.futures" for one in gc.get_referents(task))


def from_any_thread(call: Callable[[], object]) -> Callable[[], None]:
    """Return a function that any thread can call to schedule `call` on the current event loop.

    The function does nothing once that loop has ended.
    """
    post = current_loop().from_thread()

    def post_call() -> None:
        with suppress(RuntimeError):
            post(call)

    return post_call


# Pickle or copy a `Loop` as a call to `current_loop`, so that a copy of an object that holds a loop uses the loop that
# is running where the copy is made.
copyreg.pickle(Loop, lambda _: (current_loop, ()))
