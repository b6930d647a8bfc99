"""Detects forks, and resets the state that a forked process must not share with its parent (S21).

Two processes with one client id would give the same sequence number to different writes. Two processes with one session
would both believe that they own its locks. An inherited thread lock is no use to the child either, because the thread
that held it does not exist there.

uWSGI forks in C, and runs none of Python's fork hooks. So each entry point of a client calls `count`, which compares
process ids. That system call can cost a twentieth of the time of a `get`, so on Linux `count` first checks a byte of
memory that the kernel zeroes at a fork.
"""

from __future__ import annotations

import mmap
import os
import sys
import time
from _thread import get_ident
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol
from weakref import ref

_MADV_WIPEONFORK: Final = 18
_UNKNOWN_ADVICE: Final = -1


class Inherited(Protocol):
    """An object that must be reset before a forked child process can use it."""

    def reset_after_fork(self) -> None:
        """Make the object usable in a forked child: create new thread locks, and drop what belongs to the parent."""


def _page_that_forks_wipe() -> mmap.mmap | None:
    """Return memory that is all zeros in a forked process, or None if the system has no such memory."""
    if sys.platform == "linux":
        with suppress(OSError):
            page = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE)
            page.madvise(_MADV_WIPEONFORK)
            try:
                # Check that `madvise` really works, by passing an invalid value that must be rejected. Older versions
                # of qemu accept and ignore any advice, so the page would not be zeroed at a fork.
                page.madvise(_UNKNOWN_ADVICE)
            except OSError:
                page[0] = 1
                return page
    return None


_page: Final = _page_that_forks_wipe()
"""A page of memory that the kernel zeroes in a forked child, or None if that is unsupported. While its first byte is 1,
no fork has happened, and `_pid` is still this process's id."""
_count = 0
_pid = os.getpid()
_inherited: Final[set[ref[Inherited]]] = set()
_resets: Final[list[Callable[[], object]]] = []
_first_threads: Final[dict[int, int]] = {}
"""For each process id, the thread that noticed the fork first and is running the resets. This stands in for a lock,
because a real lock might have been held in the parent at the moment of the fork."""


def count() -> int:
    """Return how many forks separate this process from the process that imported this module.

    If this call detects a new fork, it resets all registered objects before it returns.
    """
    if (_page is None or not _page[0]) and os.getpid() != _pid:
        _notice()
    return _count


def register(one: Inherited) -> None:
    """Arrange for `one.reset_after_fork` to be called in each forked child, before the object is used there."""
    count()
    # The weak reference's callback must be implemented in C, as `set.discard` is. A signal handler could interrupt a
    # Python callback, and its exception, such as `KeyboardInterrupt`, would be lost.
    _inherited.add(ref(one, _inherited.discard))


def registered() -> list[Inherited]:
    """Return the objects that were registered to be reset after a fork, and have not been garbage-collected."""
    return [one for known in tuple(_inherited) if (one := known()) is not None]


def after_fork(reset: Callable[[], object]) -> None:
    """Register `reset` to be called in each forked child, before a client is used there."""
    _resets.append(reset)


def _notice() -> None:
    pid = os.getpid()
    thread = get_ident()
    if _first_threads.get(pid) == thread:
        # This thread is already running the resets after a fork. It got here again because one of the resets, or a
        # signal handler that interrupted them, called `count`.
        return
    try:
        while _first_threads.setdefault(pid, thread) != thread:
            time.sleep(0.001)
        if pid != _pid:
            _in_child()
    finally:
        if _first_threads.get(pid) == thread:
            del _first_threads[pid]


def _in_child() -> None:
    global _count, _pid  # noqa: PLW0603  # the state is per process, and fork hooks take no argument
    _count += 1
    for reset in _resets:
        reset()
    for one in registered():
        one.reset_after_fork()
    _pid = os.getpid()
    if _page is not None:
        _page[0] = 1


def _in_hook() -> None:
    global _pid  # noqa: PLW0603
    # Clear the saved process id, so that the fork is always detected and the child's state is reset. In a new PID
    # namespace, a child can have the same id as its parent.
    _pid = 0
    _notice()


if hasattr(os, "register_at_fork"):  # Windows has no forks
    os.register_at_fork(after_in_child=_in_hook)
