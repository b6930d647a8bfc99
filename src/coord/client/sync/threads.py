"""Threads of the blocking client. They do not keep the program from ending."""

from __future__ import annotations

import _thread
import atexit
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final, cast

from coord.runtime import forks

_context: ContextVar[object] = ContextVar("context")
_START_S_MAX: Final = 5.0
_starting: set[threading.Thread] = set()
"""The threads that were asked for, and do not run yet."""


def current_task() -> tuple[int, object]:
    """Return who is asking for a lock: the thread, and what tells apart the requests that it serves.

    1. A web framework runs the first half of a dependency in a thread of its pool. That takes a lock, and yields.
    2. The same thread runs the dependency for the next request, which must wait, and not be refused as the holder.

    Such a pool gives each call its own context. The main thread is in no pool, so it is always one task.
    """
    thread = threading.get_ident()
    if thread == threading.main_thread().ident:
        return thread, None
    if (context := _context.get(None)) is None:
        _context.set(context := object())
    return thread, context


def require_threads() -> None:
    """Raise `RuntimeError` at the end of the interpreter, where a wait for another thread would never end."""
    if sys.is_finalizing():
        raise RuntimeError("the program is ending: no thread runs any more")


def start(work: Callable[..., object], *arguments: object, name: str | None = None) -> None:
    """Run `work` in a new thread. Raises `RuntimeError` if that is not possible.

    At the end of the interpreter, destructors may still ask for a thread, but it would never run.
    """
    require_threads()
    forks.count()
    thread = threading.Thread(target=work, args=arguments, name=name, daemon=True)

    def begin() -> None:
        try:
            thread.start()
        except RuntimeError:
            # Use this thread instead.
            _starting.discard(thread)
            work(*arguments)
        finally:
            _starting.discard(thread)

    # If a signal handler raises while a thread starts, the thread stays half started. Signal handlers run only in the
    # main thread, so another thread starts it.
    try:
        _starting.add(thread)
        _thread.start_new_thread(begin, ())
    except BaseException:
        _starting.discard(thread)
        raise


@atexit.register
def await_starts() -> None:
    """Keep the interpreter from ending while a thread starts. Debian 12's Python 3.11.2 would crash:

    1. Python makes the state of a new thread, and asks the system for the thread.
    2. The program ends, and Python frees the states of all daemon threads.
    3. The new thread gets a processor, and reads its state.
    """
    forks.count()
    deadline = time.monotonic() + _START_S_MAX
    while _starting and time.monotonic() < deadline:
        time.sleep(0.001)


forks.after_fork(_starting.clear)


class _RLock(_thread.RLock):  # type: ignore[misc]
    def __enter__(self) -> bool:  # type: ignore[override]
        # Python 3.14 runs signal handlers after it has called an `__enter__` in C, and before `with` protects the
        # block. It runs none after unpacking, or after a function in Python. `__exit__` must stay the one in C.
        (is_acquired,) = map(self.acquire, [True])
        return is_acquired


class _LazyRLock:
    """Stands for a lock, which is made at its first use.

    `gunicorn --preload` imports the program, forks, and only then lets gevent patch `threading`. To a lock from
    before the patch, all green threads are one thread.
    """

    def __init__(self) -> None:
        self._made: list[Any] = []

    def _real(self) -> Any:
        if not self._made:
            self._made.append(_new_rlock())
        # Two threads may each have made one. Both use the first.
        return self._made[0]

    # These are properties, so that `with` calls the real lock's methods, with no code between for Ctrl-C to interrupt.
    __enter__ = property(lambda self: self._real().__enter__)
    __exit__ = property(lambda self: self._real().__exit__)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real(), name)


def _new_rlock() -> threading.RLock:
    lock = threading.RLock()
    # Green threads need the kind that their library has put in its place.
    return _RLock() if type(lock) is _thread.RLock else lock  # type: ignore[redundant-expr]


def rlock() -> threading.RLock:
    """Return a reentrant lock that `with` releases, wherever Ctrl-C comes."""
    return cast("threading.RLock", _LazyRLock())


class _Event(threading.Event):
    """An event whose `set` never waits, so the client's thread may call it.

    Python's own event has a lock inside. A signal handler can interrupt the thread that holds this lock, Ctrl-C can
    leave the lock taken, and so can a fork.
    """

    def __init__(self) -> None:
        self._flag = False
        self._waiters: set[threading.Lock] = set()

    def set(self) -> None:
        self._flag = True
        with suppress(KeyError):
            while True:
                self._waiters.pop().release()

    def clear(self) -> None:
        self._flag = False

    def wait(self, timeout: float | None = None) -> bool:
        waiter = threading.Lock()
        waiter.acquire()
        try:
            self._waiters.add(waiter)
            return self._flag or waiter.acquire(timeout=-1 if timeout is None else max(timeout, 0)) or self._flag
        finally:
            self._waiters.discard(waiter)


def event() -> threading.Event:
    """Return an event that any thread can set without waiting. gevent's own is one already."""
    return _Event() if threading.Event.__module__ == "threading" else threading.Event()
