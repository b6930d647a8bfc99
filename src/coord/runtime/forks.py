"""What a forked process must not share with its parent (S21).

Two processes with one client id would give the same sequence number to different writes. Two processes with one session
would both believe that they own its locks. A thread lock is no use to the child either, because the thread that held it
does not exist there.

uWSGI forks in C, and runs none of Python's hooks. So each entry of a client calls `count`, which compares process ids.
That system call can take a twentieth of a get, so on Linux `count` first reads a byte that the kernel wipes at a fork.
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
    """An object that a forked process cannot use as it is."""

    def reset_after_fork(self) -> None:
        """Make it usable in the child: with new thread locks, and without anything that belongs to the parent."""


def _page_that_forks_wipe() -> mmap.mmap | None:
    """Return memory that is all zeros in a forked process, or None if the system has no such memory."""
    if sys.platform == "linux":
        with suppress(OSError):
            page = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE)
            page.madvise(_MADV_WIPEONFORK)
            try:
                page.madvise(_UNKNOWN_ADVICE)  # older versions of qemu accept any advice, and ignore it
            except OSError:
                page[0] = 1
                return page
    return None


_page: Final = _page_that_forks_wipe()
"""Its first byte is 1 while `_pid` is known to be this process's id."""
_count = 0
_pid = os.getpid()
_inherited: Final[set[ref[Inherited]]] = set()
_resets: Final[list[Callable[[], object]]] = []
_first_threads: Final[dict[int, int]] = {}
"""The thread that has noticed the fork of each process. A lock cannot choose one, because the parent may hold it."""


def count() -> int:
    """Return how many forks lie between the process that loaded this module and this one.

    All that was registered has been reset by then.
    """
    if (_page is None or not _page[0]) and os.getpid() != _pid:
        _notice()
    return _count


def register(one: Inherited) -> None:
    """Call `reset_after_fork` in each forked process, before anything else there uses the object."""
    count()
    # The callback must be written in C. An exception from a signal handler that interrupts a Python callback would be
    # lost.
    _inherited.add(ref(one, _inherited.discard))


def registered() -> list[Inherited]:
    """Return the registered objects that still exist."""
    return [one for known in tuple(_inherited) if (one := known()) is not None]


def after_fork(reset: Callable[[], object]) -> None:
    """Call a function in each forked process, before a client is used there."""
    _resets.append(reset)


def _notice() -> None:
    pid = os.getpid()
    thread = get_ident()
    if _first_threads.get(pid) == thread:
        return  # a reset, or a signal handler during one, has called `count`
    try:
        while _first_threads.setdefault(pid, thread) != thread:
            time.sleep(0.001)
        if pid != _pid:
            _in_child()
    finally:
        if _first_threads.get(pid) == thread:
            del _first_threads[pid]


def _in_child() -> None:
    global _count, _pid  # noqa: PLW0603  # the process is one thing, and Python's hook takes no argument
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
    _pid = 0  # in a new namespace of process ids, a child can have the id of its parent
    _notice()


if hasattr(os, "register_at_fork"):  # Windows has no forks
    os.register_at_fork(after_in_child=_in_hook)
