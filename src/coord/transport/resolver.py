"""Looks up host names in a thread, because a name server can be slow and the call cannot be interrupted."""

from __future__ import annotations

import _thread
import os
import socket
import sys
from typing import Any, Final

from coord.helpers.windows import IS_WINDOWS
from coord.runtime import forks

Address = tuple[Any, ...]
Addresses = list[Address]
"""The result of `socket.getaddrinfo`."""

DESCRIPTORS: Final = socket if IS_WINDOWS else os
"""Has `dup` and `close` for the file of a lookup. Windows can wait only for sockets, which `os` does not know there."""
_LIBRARIES: Final = ("coord.transport", "socket", "websockets")
_pending: Final[dict[tuple[str, int], Lookup]] = {}
"""Lookups in progress. Others join them, so a silent name server blocks one thread for each host, not for each call."""


def _is_from_signal_handler(error: BaseException) -> bool:
    """Return True if a network error was really raised by a signal handler.

    Python can run such a handler at any time, for example one that raises `TimeoutError` as a time limit. That error
    must reach the program. Its traceback has frames of other modules.
    """
    trace = error.__traceback__
    while trace is not None:
        if not trace.tb_frame.f_globals.get("__name__", "").startswith(_LIBRARIES):
            return True
        trace = trace.tb_next
    return False


def address_of(host: str, port: int) -> Addresses:
    """Return the address if `host` is one, or an empty list if it is a name."""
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
    """Return the IP address and the port in a result of `socket.getaddrinfo`, with the scope of a link-local one."""
    host, port, *more = found[4]
    return (f"{host}%{more[1]}" if more and more[1] and "%" not in host else host), port


class Lookup:
    """The lookup of a name. Its file becomes readable when it is done, and `result` then has the result."""

    def __init__(self, host: str, port: int) -> None:
        self._key = host, port
        self.result: Addresses | OSError | None = None
        self._read_fd, self._write_fd = [end.detach() for end in socket.socketpair()] if IS_WINDOWS else os.pipe()

    def __del__(self) -> None:
        DESCRIPTORS.close(self._read_fd)

    def fileno(self) -> int:
        """The file descriptor."""
        return self._read_fd

    def start(self, may_block: bool) -> None:
        """Start the lookup in a thread. If none can be started, do it here, or raise `OSError`."""
        # While the interpreter ends, a new thread would never run.
        if not sys.is_finalizing():
            try:
                _thread.start_new_thread(self._run, ())
                return
            except RuntimeError as error:
                if _is_from_signal_handler(error):
                    raise
        if not may_block:
            DESCRIPTORS.close(self._write_fd)
            raise OSError("can't start a thread to look up the name")
        self._run()

    def _run(self) -> None:
        # This is set here, so that nobody joins a lookup whose thread never started.
        _pending[self._key] = self
        try:
            self.result = [*socket.getaddrinfo(*self._key, type=socket.SOCK_STREAM)]
        except OSError as error:
            self.result = error
        except UnicodeError as error:
            self.result = OSError(f"no name of a host: {error}")
        finally:
            if _pending.get(self._key) is self:
                del _pending[self._key]
            DESCRIPTORS.close(self._write_fd)


def is_resolving(host: str, port: int) -> bool:
    """Return True if a name server is being asked for a host."""
    return (host, port) in _pending


def look_up(host: str, port: int, may_block: bool) -> Lookup:
    """Return the lookup of a name, and start it unless it is in progress. Raises `OSError`.

    With `may_block`, a process that is out of threads waits for the name server in this one.
    """
    if (lookup := _pending.get((host, port))) is None:
        lookup = Lookup(host, port)
        lookup.start(may_block)
    return lookup


# The lookup threads run only in the parent.
forks.after_fork(_pending.clear)
