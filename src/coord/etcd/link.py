"""Links that carry raw bytes, for HTTP/2 and HTTP/1.1."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Final

from coord.limits import HTTP_IDLE_S, SEND_BUFFER_HARD_BYTES
from coord.transport.http import AnswerPlain, HttpResponse
from coord.transport.http2.frames import PING, frame
from coord.transport.link import CLIENT_PING_TIMEOUTS, PingTimeouts
from coord.transport.socket_stream import SocketStream

_PING: Final = frame(PING, 0, 0, bytes(8))
"""Clients answer it automatically."""
_NO_PING: Final = PingTimeouts(HTTP_IDLE_S, HTTP_IDLE_S)
_KEEP_ALIVE: Final = {"TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
"""Two times in seconds, and a number of probes. A system without these options uses its own values."""


class ByteLink(SocketStream):
    """Carries HTTP/2 over `sock`, which must be non-blocking. A message is the data of one read or one call of `send`.

    `each_tick` is called at the tick after input or `wake`, and again while it returns True. `incomplete_bytes` returns
    the size of the requests that have begun to arrive. `plain` answers the requests that are no calls.
    """

    __slots__ = ("_is_waiting", "each_tick", "incomplete_bytes", "plain")

    def __init__(
        self,
        sock: socket.socket,
        received: bytes = b"",
        plain: AnswerPlain = lambda _: HttpResponse(404, b""),
        protocol: str = "h2",
        ping_timeouts: PingTimeouts = CLIENT_PING_TIMEOUTS,
    ) -> None:
        self.plain = plain
        self.each_tick: Callable[[], bool] = lambda: False
        self._is_waiting = False
        self.incomplete_bytes: Callable[[], int] = lambda: 0
        super().__init__(sock, protocol, SEND_BUFFER_HARD_BYTES, ping_timeouts)
        if received:
            self._feed(received)

    def send(self, message: bytes) -> None:
        if self.closed is None:
            self._push(message)

    def on_tick(self, tick: int) -> None:
        self._is_waiting = self.each_tick()
        super().on_tick(tick)

    def _needs_tick(self) -> bool:
        return self._is_waiting

    def _feed(self, data: bytes) -> None:
        self._inbox.append(data)

    def _incomplete_bytes(self) -> int:
        return self.incomplete_bytes()

    def _send_close(self, code: int, reason: str) -> None:
        """HTTP has its own way to end a connection."""

    def _ping(self) -> None:
        self._push(_PING)


class JsonLink(ByteLink):
    """Carries HTTP/1.1. It has no pings, so the kernel checks whether the other side is alive.

    `is_busy` returns True if the client waits for an answer, as a watch does. Then silence is normal.
    """

    __slots__ = ("is_busy",)

    def __init__(self, sock: socket.socket, received: bytes, plain: AnswerPlain) -> None:
        self.is_busy: Callable[[], bool] = lambda: False
        super().__init__(sock, received, plain, "http/1.1", _NO_PING)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _KEEP_ALIVE.items():
            if hasattr(socket, name) and sock.family != socket.AF_UNIX:
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)

    def on_tick(self, tick: int) -> None:
        self._heard_at = tick if self.is_busy() else max(self._heard_at, self._sent_at)
        super().on_tick(tick)

    def _ping(self) -> None:
        return
