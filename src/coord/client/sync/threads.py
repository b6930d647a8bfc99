"""Threads, locks and events for the blocking client that are safe against Ctrl-C, `fork` and interpreter exit.

The threads are daemons, so they do not keep the program from ending.
"""

from __future__ import annotations

import _thread
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final, cast

from coord.system import forks, real_time

POLL_S: Final = 1.0
"""How often a blocked thread wakes up to run pending signal handlers.

A signal that arrives just before a wait begins does not interrupt that wait."""
_context: ContextVar[object] = ContextVar("context")
_IDLE_POLL_S: Final = 0.02
_START_S_MAX: Final = 5.0
_starting: set[threading.Thread] = set()
"""The threads whose start was requested, but that are not running yet."""


def current_task() -> tuple[int, object]:
    """Identify the caller that asks for a lock: its thread, plus a token for its `contextvars` context.

    The thread alone is not enough, because a pool thread serves many requests:

    1. A web framework runs the first half of a dependency in a thread of its pool. It takes a lock, and yields.
    2. The same thread runs the dependency for the next request. That request must wait for the lock, and must not be
       rejected as already holding it.

    Such a pool gives each call its own context. The main thread is in no pool, so it always counts as one caller.
    """
    thread = threading.get_ident()
    if thread == threading.main_thread().ident:
        return thread, None
    if (context := _context.get(None)) is None:
        _context.set(context := object())
    return thread, context


def require_threads() -> None:
    """Raise `RuntimeError` if the interpreter is shutting down, when waiting for another thread would hang forever."""
    if sys.is_finalizing():
        raise RuntimeError(
            "the client cannot be used while the Python interpreter is shutting down, because threads no longer run"
        )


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
            # This code runs in a short-lived helper thread, whose job is to start the thread for `work`. If that start
            # fails, run `work` in the helper thread instead.
            _starting.discard(thread)
            work(*arguments)
        finally:
            _starting.discard(thread)

    # Start the thread from a low-level helper thread. If a signal handler raised during `Thread.start()`, the thread
    # would be left half started, and signal handlers only run in the main thread.
    try:
        _starting.add(thread)
        _thread.start_new_thread(begin, ())
    except BaseException:
        _starting.discard(thread)
        raise


def await_starts() -> None:
    """Wait until the threads that `start` was asked for are running."""
    forks.count()
    deadline = real_time.monotonic() + _START_S_MAX
    while _starting and real_time.monotonic() < deadline:
        time.sleep(0.001)


forks.after_fork(_starting.clear)


class _RLock(_thread.RLock):  # type: ignore[misc]
    def __enter__(self) -> bool:  # type: ignore[override]
        # Keep Ctrl-C from leaking the lock. Python runs signal handlers after calling an `__enter__` that is
        # written in C, before `with` protects the block. It runs none after unpacking an iterator, or after a Python
        # function returns, hence this odd way to call `acquire`. `__exit__` must remain the C implementation.
        (is_acquired,) = map(self.acquire, [True])
        return is_acquired


class _LazyRLock:
    """A proxy for a reentrant lock that is only created at its first use.

    `gunicorn --preload` imports the program, forks, and only then lets gevent patch `threading`. A lock created before
    the patch would treat all green threads as the same thread.
    """

    def __init__(self) -> None:
        self._made: list[Any] = []

    def _real(self) -> Any:
        if not self._made:
            self._made.append(_new_rlock())
        # Two threads may have raced to create a lock. Both use the first one in the list.
        return self._made[0]

    # `__enter__` and `__exit__` are properties, so that `with` calls the real lock's methods directly. A wrapper method
    # would add Python code in between, where Ctrl-C could strike and leave the lock held.
    __enter__ = property(lambda self: self._real().__enter__)
    __exit__ = property(lambda self: self._real().__exit__)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real(), name)


def _new_rlock() -> threading.RLock:
    lock = threading.RLock()
    # If a library such as gevent has patched `threading.RLock`, keep its lock, which green threads need.
    return _RLock() if type(lock) is _thread.RLock else lock  # type: ignore[redundant-expr]


def rlock() -> threading.RLock:
    """Return a reentrant lock that a `with` block always releases, no matter when Ctrl-C arrives."""
    return cast("threading.RLock", _LazyRLock())


def idle_lock() -> threading.Lock:
    """Return a held lock, on which one of the client's own threads can wait while the process forks (S21).

    Recent Pythons link each thread that waits for a `threading.Lock` into one table, by an entry on the thread's stack.
    A fork that runs none of Python's hooks, as uWSGI's, leaves the entry in the child. New threads there reuse the
    stack, and the child then crashes or hangs at some unrelated lock. A semaphore of the system is not in that table.
    """
    lock = threading.Lock()
    # Green threads need their library's lock, because a wait for a semaphore would stop them all. Those libraries also
    # replace `_thread.LockType`, so only the type's module tells. On macOS a timed wait for a semaphore polls.
    if sys.platform == "linux" and type(lock).__module__ == "_thread":
        try:
            import multiprocessing

            # The semaphores of this context have no name, so they need no process that cleans up after them.
            lock = cast("threading.Lock", multiprocessing.get_context("fork").Lock())
        except ImportError, OSError:  # some sandboxes and containers cannot write to `/dev/shm`
            lock = cast("threading.Lock", _PolledLock())
    lock.acquire()
    return lock


class _PolledLock:
    """A lock whose waiter sleeps and tries again, and so is in no table. A pipe would cost each view two files."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.release = self._lock.release

    def acquire(self, blocking: bool = False, timeout: float = 0) -> bool:
        """Take the lock within `timeout` seconds. No caller waits without a limit, so `blocking` changes nothing."""
        deadline = real_time.monotonic() + timeout
        while not self._lock.acquire(blocking=False):
            if real_time.monotonic() >= deadline:
                return False
            time.sleep(_IDLE_POLL_S)
        return True


class _Event(threading.Event):
    """An event whose `set` never blocks, so that the client's thread can safely call it.

    `threading.Event` uses an internal lock, on which `set` could hang: a signal handler may interrupt the thread that
    holds it, and Ctrl-C or a fork may leave it locked.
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
    """Return an event that any thread can set without blocking.

    If gevent has patched `threading`, its event is used.
    """
    return _Event() if threading.Event.__module__ == "threading" else threading.Event()
