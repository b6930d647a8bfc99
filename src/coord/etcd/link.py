"""Links for etcd's clients. They carry raw HTTP/2 or HTTP/1.1 bytes, which the layer above parses."""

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
"""An HTTP/2 PING frame, used as a keep-alive. Every HTTP/2 client answers it automatically."""
_NO_PING: Final = PingTimeouts(HTTP_IDLE_S, HTTP_IDLE_S)
_KEEP_ALIVE: Final = {"TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
"""The TCP keep-alive settings: idle seconds before the first probe, seconds between probes, and the number of probes. A
system that lacks these options uses its own defaults."""


class ByteLink(SocketStream):
    """Carries HTTP/2 bytes over the non-blocking `sock`. A "message" is just the data of one read or one `send`.

    The owner sets two callbacks. `each_tick` is called at the first timer tick after input or `wake`, and keeps being
    called while it returns True. `incomplete_bytes` returns the size of partly received requests. `plain` answers the
    requests that are not API calls, such as health checks.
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
        """Do nothing: the HTTP layer above sends whatever is needed to end the connection, such as GOAWAY."""

    def _ping(self) -> None:
        self._push(_PING)


class JsonLink(ByteLink):
    """Carries HTTP/1.1 bytes. HTTP/1.1 has no pings, so TCP keep-alive is used to detect a dead client.

    `is_busy` returns True while the client waits for a response, as with a watch. The idle timeout does not apply then.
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
