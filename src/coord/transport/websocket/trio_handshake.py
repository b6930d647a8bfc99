"""The opening handshakes of a node's WebSockets. They return a `WebSocketLink`.

A node that is called has read and checked the request already, so it writes the answer itself. A library would read the
request again, which was a third of the cost of each client in a crowd.

A node that calls uses trio-websocket, on a stream in memory. That is given the head that was read from the socket, and
its output is captured. So coord does all reading and writing, with its own limits and deadlines. The link then begins
at the first byte after the handshake.
"""

from __future__ import annotations

import logging
import socket
import ssl
from collections.abc import Iterable
from typing import Final

import trio
import trio_websocket
from websockets.utils import accept_key

from coord.limits import FRAME_BYTES_MAX, HANDSHAKE_TIMEOUT_S, KIB, REPLY_BYTES_MAX
from coord.transport.link import CLIENT_PING_TIMEOUTS, Link, LinkFailed, PingTimeouts
from coord.transport.tls.socket import secure
from coord.transport.websocket.dial import HeadTooLargeError, declined, read_head, status_of, write_all
from coord.transport.websocket.link import WebSocketLink

LINK_BYTES_MAX: Final = REPLY_BYTES_MAX + 64 * KIB
"""The largest message for a client: the largest reply, and its frame."""

# trio-websocket logs every event at debug level. coord has its own events.
logging.getLogger("trio-websocket").setLevel(logging.WARNING)


class _HandshakeStream(trio.abc.Stream):
    """The stream that trio-websocket uses during a handshake."""

    def __init__(self) -> None:
        self._received = b""
        self.sent = bytearray()
        self.has_sent = trio.Event()
        self.is_done = trio.Event()
        """Set when the library has given up, or has succeeded."""
        self._has_received = trio.Event()

    def feed(self, data: bytes) -> None:
        """Make `data` readable."""
        self._received = data
        self._has_received.set()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint()
        self.sent += data
        self.has_sent.set()

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        if not self._received:
            await self._has_received.wait()
        if not self._received:
            await trio.sleep_forever()
        data, self._received = self._received, b""
        return data

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()
        self.is_done.set()


def upgrade(
    sock: socket.socket,
    key: str,
    received: bytes,
    *,
    subprotocol: str,
    max_message_bytes: int = FRAME_BYTES_MAX,
    ping_timeouts: PingTimeouts = CLIENT_PING_TIMEOUTS,
) -> Link:
    """Accept a WebSocket request with this `Sec-WebSocket-Key`. Return its link, which then owns `sock`.

    The caller has checked the method, version, key and subprotocol. `received` are the bytes after the head.
    """
    answer = (
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        f"Sec-WebSocket-Accept: {accept_key(key)}\r\nSec-WebSocket-Protocol: {subprotocol}\r\n\r\n"
    )
    return WebSocketLink(
        sock,
        is_client=False,
        subprotocol=subprotocol,
        answer=answer.encode(),
        received=received,
        max_message_bytes=max_message_bytes,
        ping_timeouts=ping_timeouts,
    )


async def open_link(
    host: str,
    port: int,
    path: str = "/",
    *,
    subprotocol: str,
    headers: Iterable[tuple[bytes, bytes]] = (),
    timeout: float = HANDSHAKE_TIMEOUT_S,
    max_message_bytes: int = LINK_BYTES_MAX,
    ping_timeouts: PingTimeouts = CLIENT_PING_TIMEOUTS,
    tls: ssl.SSLContext | None = None,
) -> Link:
    """Return a link to a server, within `timeout` seconds. With `tls`, it is encrypted.

    Raises `LinkFailed` if the address cannot be reached, or the server refuses or does not answer in time.
    """
    where = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    sock: socket.socket | None = None
    try:
        with trio.fail_after(timeout):
            stream = await trio.open_tcp_stream(host, port)
            sock = socket.socket(fileno=stream.socket.detach())
            sock.setblocking(False)
            if tls is not None:
                sock = (await secure(sock, tls, host))[0]
            received = await _ask(sock, where, path, subprotocol, list(headers))
        link = WebSocketLink(
            sock,
            is_client=True,
            subprotocol=subprotocol,
            received=received,
            max_message_bytes=max_message_bytes,
            ping_timeouts=ping_timeouts,
        )
    except trio.TooSlowError:
        raise LinkFailed(f"{where}: no answer within {timeout:g} s") from None
    except HeadTooLargeError:
        raise LinkFailed(f"{where}: the answer is no HTTP head") from None
    except OSError as error:
        raise LinkFailed(f"{where}: {_why(error)}", is_refused=_is_refused(error)) from error
    else:
        sock = None
        return link
    finally:
        if sock is not None:
            sock.close()


async def _ask(
    sock: socket.socket, where: str, path: str, subprotocol: str, headers: list[tuple[bytes, bytes]]
) -> bytes:
    """Do the client's side of the handshake. Return the bytes that came after the server's answer."""
    stream = _HandshakeStream()
    answer = received = b""
    agreed: str | None = None
    failure: Exception | None = None

    async def run_library() -> None:
        nonlocal agreed
        try:
            async with trio.open_nursery() as library:
                connection = await trio_websocket.wrap_client_stream(
                    library,
                    stream,  # type: ignore[arg-type]  # any Trio stream serves
                    where,
                    path,
                    subprotocols=[subprotocol],
                    extra_headers=headers,
                )
                agreed = connection.subprotocol
                library.cancel_scope.cancel()
        except* Exception:
            # The library fails on answers that are not a handshake. They have no other use.
            agreed = None
        stream.is_done.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_library)
        try:
            await stream.has_sent.wait()
            await write_all(sock, bytes(stream.sent))
            answer, received = await read_head(sock)
            if status_of(answer) == 101:
                stream.feed(answer)
                await stream.is_done.wait()
        except (OSError, HeadTooLargeError) as error:
            failure = error
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure
    if agreed != subprotocol:
        raise LinkFailed(f"{where}: {declined(answer, received, subprotocol)}", status=status_of(answer))
    return received


def _why(error: OSError) -> str:
    if error.strerror is None and isinstance(error.__cause__, ExceptionGroup):
        reasons = {getattr(one, "strerror", None) or str(one) for one in error.__cause__.exceptions}
        return ", ".join(sorted(reasons))
    return error.strerror or str(error)


def _is_refused(error: BaseException | None) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_refused, error.exceptions))
    return isinstance(error, ConnectionRefusedError) or (
        isinstance(error, OSError) and error.__cause__ is not None and _is_refused(error.__cause__)
    )
