"""Opens listening sockets and accepts connections.

A new connection costs the loop up to a millisecond, as much as a hundred requests. So a crowd waits in the kernel's
queue, and comes in a few at a time, with pauses for the clients that are there.
"""

from __future__ import annotations

import errno
import socket
import struct
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio
from attrs import define

_BACKLOG: Final = 4096
_CROWD: Final = 16
"""If fewer wait, there are no pauses. A program that connects for each request keeps its speed."""
_RATE_MIN: Final = 200
"""So many connections a second come in at least."""
_WAIT_S: Final = 3.5
"""A long queue moves so fast that its last one waits this long. Clients give up after five seconds."""
_BATCH_MIN: Final = 4
"""They share a timer and the passes of the loop. More would keep other clients waiting."""
_BATCH_MAX: Final = 16
_QUEUE_LENGTH: Final = struct.Struct("24xI")
"""In Linux's `tcp_info` of a listening socket."""
_PAUSE_S: Final = 0.1
_PAUSE_MAX_S: Final = 1.0
"""Pauses while the process has no descriptors or memory. Connections wait in the kernel meanwhile."""
_EXHAUSTED: Final = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.ENOSPC))
_ADDRESS_MISSING: Final = frozenset((errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT))


def listen(host: str | None, port: int) -> list[socket.socket]:
    """Return listening sockets for all addresses of `host`, with the same port. With port 0, the kernel chooses it.

    None stands for the wildcards of both address families. Addresses that this machine lacks are skipped if there is
    another, for example `::1` without IPv6. Raises `OSError`, and then leaves nothing open.
    """
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    sockets: list[socket.socket] = []
    missing: OSError | None = None
    for family, _, _, _, address in dict.fromkeys(found):
        chosen = sockets[0].getsockname()[1] if sockets else port
        try:
            sockets.append(_listen_at(family, (address[0], chosen, *address[2:])))
        except OSError as error:
            if error.errno not in _ADDRESS_MISSING:
                for sock in sockets:
                    sock.close()
                raise
            missing = error
    if not sockets and missing is not None:
        raise missing
    return sockets


def listen_unix(path: str) -> socket.socket:
    """Return a listening Unix socket. It replaces that of a dead process, and no other file. Raises `OSError`."""
    if Path(path).is_socket():
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            if probe.connect_ex(path) == errno.ECONNREFUSED:
                Path(path).unlink()
    return _listen_at(socket.AF_UNIX, path)


def _listen_at(family: int, address: tuple[object, ...] | str) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind(address)
        sock.listen(_BACKLOG)
        sock.setblocking(False)
    except OSError:
        sock.close()
        raise
    return sock


async def accept_all(
    listener: socket.socket,
    on_accept: Callable[[socket.socket], None],
    on_pause: Callable[[str, float], None],
) -> None:
    """Pass each connection to `on_accept`, until cancelled. `on_accept` then owns the socket, which is non-blocking.

    If the process or the host has no descriptors or memory left, it calls `on_pause(why, seconds)`, waits and goes on.
    """
    pause_s = _PAUSE_S
    while True:
        try:
            await trio.lowlevel.wait_readable(listener)
            await _accept_queued(listener, on_accept)
            pause_s = _PAUSE_S
        except OSError as error:
            if error.errno in _EXHAUSTED:
                on_pause(error.strerror or str(error), pause_s)
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, _PAUSE_MAX_S)
            elif listener.fileno() < 0:
                raise
            # Any other error concerns one connection, which was closed before it was accepted.


async def _accept_queued(listener: socket.socket, on_accept: Callable[[socket.socket], None]) -> None:
    """Accept connections until none waits. Raises `OSError`."""
    count = 1
    throttle = AcceptThrottle()
    while True:
        for _ in range(count):
            try:
                sock, _ = listener.accept()
            except BlockingIOError:
                return
            if _prepare(sock):
                on_accept(sock)
        await trio.sleep(throttle.pause_s(_queue_length(listener), trio.current_time()))
        count = throttle.due(trio.current_time())


@define
class AcceptThrottle:
    """The rate at which queued connections are accepted. It is even, so that a crowd does not begin with a burst."""

    _longest: int = 0
    _next_at: float = 0.0

    @property
    def _each_s(self) -> float:
        return 1 / max(_RATE_MIN, self._longest / _WAIT_S)

    def pause_s(self, waiting: int, now: float) -> float:
        """Return how long to leave the loop to others, if so many connections wait."""
        if waiting < _CROWD:
            self._longest = 0
            self._next_at = now
            return 0.0
        if not self._longest:
            self._next_at = now
        self._longest = max(self._longest, waiting)
        return max(0.0, self._next_at - now)

    def due(self, now: float) -> int:
        """Return how many connections to accept now. A slow loop has to accept more."""
        count = min(_BATCH_MIN + int(max(0.0, now - self._next_at) / self._each_s), _BATCH_MAX)
        self._next_at += count * self._each_s
        return count


def _queue_length(listener: socket.socket) -> int:
    """Return how many connections wait, or 0 if the system does not say."""
    if sys.platform != "linux" or listener.family == socket.AF_UNIX:
        return 0
    (waiting,) = _QUEUE_LENGTH.unpack(listener.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _QUEUE_LENGTH.size))
    return int(waiting)


def _prepare(sock: socket.socket) -> bool:
    """Set the options of a connection. Return False if it is closed already."""
    try:
        sock.setblocking(False)
        if sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    except OSError:
        sock.close()
        return False
    return True
