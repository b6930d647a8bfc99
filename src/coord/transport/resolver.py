"""Looks up host names in a thread, because a name server can be slow and the call cannot be interrupted."""

from __future__ import annotations

import _thread
import os
import socket
import sys
from typing import Any, Final

Address = tuple[Any, ...]
Addresses = list[Address]
"""The result of `socket.getaddrinfo`."""

_LIBRARIES: Final = ("coord.transport", "socket", "websockets")
_under_way: Final[dict[tuple[str, int], LookUp]] = {}
"""Lookups in progress. Others join them, so a silent name server blocks one thread for each host, not for each call."""


def is_of_handler(error: BaseException) -> bool:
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
            if is_of_handler(error):
                raise
        else:
            return [(family, socket.SOCK_STREAM, 0, "", (host, port, *more))]
    return []


def peer_name(sock: socket.socket) -> str:
    """Return `host:port` of the socket's other side, or "?" if it is gone."""
    try:
        name = sock.getpeername()
    except OSError:
        return "?"
    if not isinstance(name, tuple):
        return "unix"
    host, port = name[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class LookUp:
    """The lookup of a name. Its file becomes readable when it is done, and `found` then has the result."""

    def __init__(self, host: str, port: int) -> None:
        self._place = host, port
        self.found: Addresses | OSError | None = None
        self._told, self._telling = os.pipe()

    def __del__(self) -> None:
        os.close(self._told)

    def fileno(self) -> int:
        """The file descriptor."""
        return self._told

    def begin(self) -> None:
        """Start the lookup in a thread, or do it here if no thread can be started."""
        # While the interpreter ends, a new thread would never run.
        if not sys.is_finalizing():
            try:
                _thread.start_new_thread(self._run, ())
                return
            except RuntimeError as error:
                if is_of_handler(error):
                    raise
        self._run()

    def _run(self) -> None:
        # This is set here, so that nobody joins a lookup whose thread never started.
        _under_way[self._place] = self
        try:
            self.found = [*socket.getaddrinfo(*self._place, type=socket.SOCK_STREAM)]
        except OSError as error:
            self.found = error
        except UnicodeError as error:
            self.found = OSError(f"no name of a host: {error}")
        finally:
            if _under_way.get(self._place) is self:
                del _under_way[self._place]
            os.close(self._telling)


def is_resolving(host: str, port: int) -> bool:
    """Tell whether a name server is being asked for a host."""
    return (host, port) in _under_way


def look_up(host: str, port: int) -> LookUp | OSError:
    """Return the lookup of a name, and start it unless it is in progress.

    Return an error if there is no free descriptor.
    """
    if (known := _under_way.get((host, port))) is not None:
        return known
    try:
        begun = LookUp(host, port)
    except OSError as error:
        if is_of_handler(error):
            raise
        return error
    begun.begin()
    return begun


# The lookup threads run only in the parent.
os.register_at_fork(after_in_child=_under_way.clear)
