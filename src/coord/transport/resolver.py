"""Looks up host names in a thread, because a name server can be slow and the call cannot be interrupted."""

from __future__ import annotations

import _thread
import os
import socket
import sys
from typing import Any, Final

from coord.system import forks
from coord.system.windows import IS_WINDOWS

Address = tuple[Any, ...]
Addresses = list[Address]
"""The result of `socket.getaddrinfo`."""

DESCRIPTORS: Final = socket if IS_WINDOWS else os
"""The module whose `dup` and `close` work on the file descriptor of a `Lookup`. On Windows that descriptor is a socket,
because only sockets can be waited for there, and the functions of `os` do not accept sockets."""
_LIBRARIES: Final = ("coord.transport", "socket", "websockets")
_pending: Final[dict[tuple[str, int], Lookup]] = {}
"""The DNS lookups in progress, by host and port. Later callers share a pending lookup, so an unresponsive name server
blocks one thread per host instead of one per call."""


def _is_from_signal_handler(error: BaseException) -> bool:
    """Return True if what looks like a network error was really raised by a signal handler.

    Python can run a signal handler at any time, for example one that raises `TimeoutError` to enforce a time limit.
    Such an error must not be swallowed. It is recognized by traceback frames from outside the networking modules.
    """
    trace = error.__traceback__
    while trace is not None:
        if not trace.tb_frame.f_globals.get("__name__", "").startswith(_LIBRARIES):
            return True
        trace = trace.tb_next
    return False


def address_of(host: str, port: int) -> Addresses:
    """Return a `getaddrinfo`-style result if `host` is a literal IP address, or an empty list if it is a name."""
    for family, more in ((socket.AF_INET, ()), (socket.AF_INET6, (0, 0))):
        try:
            socket.inet_pton(family, host)
        except OSError as error:
            if _is_from_signal_handler(error):
                raise
        else:
            return [(family, socket.SOCK_STREAM, 0, "", (host, port, *more))]
    return []


def numeric(found: Address) -> tuple[str, int]:
    """Return the IP address and port of a `getaddrinfo` result. A link-local IPv6 address includes its `%scope`."""
    host, port, *more = found[4]
    return (f"{host}%{more[1]}" if more and more[1] and "%" not in host else host), port


class Lookup:
    """A DNS lookup that runs in a thread. When it is done, `fileno()` becomes readable and `result` is set."""

    def __init__(self, host: str, port: int) -> None:
        self._key = host, port
        self.result: Addresses | OSError | None = None
        self._read_fd, self._write_fd = [end.detach() for end in socket.socketpair()] if IS_WINDOWS else os.pipe()

    def __del__(self) -> None:
        DESCRIPTORS.close(self._read_fd)

    def fileno(self) -> int:
        """Return the file descriptor that becomes readable when the lookup is done."""
        return self._read_fd

    def start(self, may_block: bool) -> None:
        """Start the lookup in a new thread.

        If no thread can be started, do the lookup in the calling thread if `may_block` is True, and otherwise raise
        `OSError`.
        """
        # A thread that is started during interpreter shutdown would never run.
        if not sys.is_finalizing():
            try:
                _thread.start_new_thread(self._run, ())
                return
            except RuntimeError as error:
                if _is_from_signal_handler(error):
                    raise
        if not may_block:
            DESCRIPTORS.close(self._write_fd)
            raise OSError("cannot start a thread to resolve the host name")
        self._run()

    def _run(self) -> None:
        # Register the lookup only once it is running, so that no other caller waits for a lookup whose thread never
        # started.
        _pending[self._key] = self
        try:
            self.result = [*socket.getaddrinfo(*self._key, type=socket.SOCK_STREAM)]
        except OSError as error:
            self.result = error
        except UnicodeError as error:
            self.result = OSError(f"invalid host name: {error}")
        finally:
            if _pending.get(self._key) is self:
                del _pending[self._key]
            DESCRIPTORS.close(self._write_fd)


def is_resolving(host: str, port: int) -> bool:
    """Return True if a DNS lookup for this host and port is in progress."""
    return (host, port) in _pending


def look_up(host: str, port: int, may_block: bool) -> Lookup:
    """Return the pending lookup for this host and port, or start a new one. Raises `OSError`.

    With `may_block`, a process that cannot start another thread does the lookup in the calling thread.
    """
    if (lookup := _pending.get((host, port))) is None:
        lookup = Lookup(host, port)
        lookup.start(may_block)
    return lookup


# Threads do not survive a fork, so the child process must forget the lookups that were in progress.
forks.after_fork(_pending.clear)
