"""Opens listening sockets and accepts connections.

A new connection costs the event loop up to a millisecond, as much as a hundred requests. When many clients connect at
once, they therefore wait in the kernel's accept queue and are accepted in small batches. The pauses between batches
leave time for the clients that are already connected.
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
"""Accepting is throttled only when at least this many connections are queued. A program that opens a new connection for
each request is therefore not slowed down."""
_RATE_MIN: Final = 200
"""Even when throttled, at least this many connections are accepted per second."""
_WAIT_S: Final = 3.5
"""The accept rate is raised so that the last connection in a long queue waits at most about this long. Clients give up
after five seconds."""
_BATCH_MIN: Final = 4
"""Queued connections are accepted this many at a time, so that they share the cost of one sleep and of the event loop's
iterations. Larger batches would delay the clients that are already connected."""
_BATCH_MAX: Final = 16
_QUEUE_LENGTH: Final = struct.Struct("24xI")
"""Extracts the length of the accept queue from the `tcp_info` struct that Linux returns for a listening socket."""
_PAUSE_S: Final = 0.1
_PAUSE_MAX_S: Final = 1.0
"""The longest backoff between attempts to accept while the process is out of file descriptors or memory. New
connections wait in the kernel's queue meanwhile."""
_EXHAUSTED: Final = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.ENOSPC))
_ADDRESS_MISSING: Final = frozenset((errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT))


def listen(host: str | None, port: int) -> list[socket.socket]:
    """Return listening sockets for all addresses of `host`, with the same port. With port 0, the kernel chooses it.

    A `host` of None means the IPv4 and IPv6 wildcard addresses. An address that this machine lacks, such as `::1`
    without IPv6, is skipped as long as another address works. Raises `OSError`, and then leaves no socket open.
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
    """Return a Unix socket that listens at `path`. Raises `OSError`.

    A stale socket file left by a dead process is replaced. Any other existing file is left alone.
    """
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
    is_one_by_one: Callable[[], bool] = lambda: False,
) -> None:
    """Pass each connection to `on_accept`, until cancelled. `on_accept` then owns the socket, which is non-blocking.

    If the process or the host runs out of file descriptors or memory, call `on_pause(why, seconds)`, and retry after
    that many seconds. While `is_one_by_one()` is true, each pass of the event loop accepts only one connection, so that
    the passes stay short.
    """
    pause_s = _PAUSE_S
    while True:
        try:
            await trio.lowlevel.wait_readable(listener)
            await _accept_queued(listener, on_accept, is_one_by_one)
            pause_s = _PAUSE_S
        except OSError as error:
            if error.errno in _EXHAUSTED:
                on_pause(error.strerror or str(error), pause_s)
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, _PAUSE_MAX_S)
            elif listener.fileno() < 0:
                raise
            # Any other error affects only a single connection, which was closed before it was accepted, so keep
            # accepting.


async def _accept_queued(
    listener: socket.socket, on_accept: Callable[[socket.socket], None], is_one_by_one: Callable[[], bool]
) -> None:
    """Accept connections, at a throttled rate, until the kernel's queue is empty. Raises `OSError`."""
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
        count = throttle.due(trio.current_time(), 1 if is_one_by_one() else _BATCH_MAX)


@define
class AcceptThrottle:
    """Limits the rate at which queued connections are accepted.

    The rate is steady from the start, so that a flood of new connections does not begin with a burst.
    """

    _longest: int = 0
    _next_at: float = 0.0

    @property
    def _each_s(self) -> float:
        return 1 / max(_RATE_MIN, self._longest / _WAIT_S)

    def pause_s(self, waiting: int, now: float) -> float:
        """Return how many seconds to pause before accepting more, given that `waiting` connections are queued."""
        if waiting < _CROWD:
            self._longest = 0
            self._next_at = now
            return 0.0
        if not self._longest:
            self._next_at = now
        self._longest = max(self._longest, waiting)
        return max(0.0, self._next_at - now)

    def due(self, now: float, count_max: int = _BATCH_MAX) -> int:
        """Return how many connections to accept now. The batch is larger if a busy event loop has fallen behind."""
        count = min(_BATCH_MIN + int(max(0.0, now - self._next_at) / self._each_s), count_max)
        self._next_at += count * self._each_s
        return count


def _queue_length(listener: socket.socket) -> int:
    """Return how many connections are in the kernel's accept queue, or 0 if the system does not report that."""
    if sys.platform != "linux" or listener.family == socket.AF_UNIX:
        return 0
    (waiting,) = _QUEUE_LENGTH.unpack(listener.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _QUEUE_LENGTH.size))
    return int(waiting)


def _prepare(sock: socket.socket) -> bool:
    """Set the socket options of an accepted connection. Return False if the connection is already closed."""
    try:
        sock.setblocking(False)
        if sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    except OSError:
        sock.close()
        return False
    return True
