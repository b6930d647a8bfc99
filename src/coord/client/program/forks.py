"""What a forked process must not share with its parent (S21).

Two processes with one client id would give the same sequence number to different writes. Two processes with one session
would both believe that they own its locks. A thread lock is no use to the child either, because the thread that held it
does not exist there.
"""

from __future__ import annotations

import os
from typing import Final, NoReturn, Protocol
from weakref import ref


class Inherited(Protocol):
    """An object that a forked process cannot use as it is."""

    def reset_after_fork(self) -> None:
        """Make it usable in the child: with new thread locks, and without anything that belongs to the parent."""


class Unpicklable:
    """Cannot be pickled for another process. All objects that are made from a client refer to one of these."""

    __slots__ = ()

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "this object belongs to its client's process, and cannot be pickled: give the other process the endpoints, "
            "or the client of connect_sync, and make the object there"
        )


_count = 0
_inherited: Final[set[ref[Inherited]]] = set()


def count() -> int:
    """Return how many forks lie between the process that loaded this module and this one."""
    return _count


def register(one: Inherited) -> None:
    """Call `reset_after_fork` in each forked process, before anything else there uses the object."""
    # The callback must be written in C. An exception from a signal handler that interrupts a Python callback would be
    # lost.
    _inherited.add(ref(one, _inherited.discard))


def _in_child() -> None:
    global _count  # noqa: PLW0603  # the process is one thing, and Python's hook takes no argument
    _count += 1
    for known in tuple(_inherited):
        if (one := known()) is not None:
            one.reset_after_fork()


if hasattr(os, "register_at_fork"):  # Windows has no forks
    os.register_at_fork(after_in_child=_in_child)
