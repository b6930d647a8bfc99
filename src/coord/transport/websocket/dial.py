"""Dials a node and opens a WebSocket, with any event loop. Clients and members both do it this way."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from math import inf
from typing import TYPE_CHECKING

from websockets.client import ClientProtocol
from websockets.protocol import State
from websockets.typing import Subprotocol
from websockets.uri import WebSocketURI

from coord.reasons import Reason, code_of
from coord.runtime.current import current_loop
from coord.transport.link import CLIENT_PING_TIMEOUTS, CertificateRefused, Link, LinkFailed, PingTimeouts
from coord.transport.tcp import HeadTooLargeError, connect, host_and_port, is_refused, read_head, write_all
from coord.transport.websocket.link import SILENT_LOGGER, WebSocketLink

if TYPE_CHECKING:
    from coord.transport.tls.context import ReloadingContext, Tls

Handshake = Callable[[socket.socket, str, int, str], Awaitable[tuple[bool, bytes, bytes]]]
"""Asks a host and port for a subprotocol. Returns whether the server agreed, its HTTP head, and the bytes after it."""


async def _handshake(sock: socket.socket, host: str, port: int, subprotocol: str) -> tuple[bool, bytes, bytes]:
    uri = WebSocketURI(False, host, port, "/", "")
    protocol = ClientProtocol(uri, subprotocols=[Subprotocol(subprotocol)], logger=SILENT_LOGGER)
    protocol.send_request(protocol.connect())
    await write_all(sock, b"".join(protocol.data_to_send()))
    answer, received = await read_head(sock)
    if status_of(answer) == 101:
        protocol.receive_data(answer)
    return protocol.state is State.OPEN and protocol.subprotocol == subprotocol, answer, received


async def open_link(
    host: str,
    port: int,
    *,
    subprotocol: str,
    timeout: float,
    max_message_bytes: int,
    tls: Tls | ReloadingContext | None = None,
    ping_timeouts: PingTimeouts = CLIENT_PING_TIMEOUTS,
    handshake: Handshake = _handshake,
    may_block: bool = True,
    address: tuple[str, int] | None = None,
    connect_timeout: float = inf,
) -> Link:
    """Return a link to a server, within `timeout` seconds. `may_block` is for `resolver.look_up`.

    With `address`, only that address of the host is dialed. `connect_timeout` limits TCP alone.

    Raises `LinkFailed` if the address cannot be reached, or the server refuses or does not answer in time.
    """
    where = host_and_port(host, port)
    sock: socket.socket | None = None
    try:
        with current_loop().within(timeout):
            with current_loop().within(min(connect_timeout, timeout)):
                sock = await connect(*(address or (host, port)), may_block=may_block)
            if sock is None:
                raise LinkFailed(f"{where}: no answer within {min(connect_timeout, timeout):g} s")
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls is not None:
                sock = await _secure(sock, host, tls)
            is_open, answer, received = await handshake(sock, host, port, subprotocol)
            if not is_open:
                raise LinkFailed(f"{where}: {_why_declined(answer, received, subprotocol)}", status=status_of(answer))
            link = WebSocketLink(
                sock,
                is_client=True,
                subprotocol=subprotocol,
                received=received,
                max_message_bytes=max_message_bytes,
                ping_timeouts=ping_timeouts,
            )
            sock = None
            return link
        raise LinkFailed(f"{where}: no answer within {timeout:g} s", is_unanswered=sock is not None)
    except HeadTooLargeError:
        raise LinkFailed(f"{where}: the answer is no HTTP head") from None
    except OSError as error:
        text = error.strerror or str(error)
        if cert_file := getattr(tls, "cert_file", ""):
            text = text.replace("this side's certificate", f"the certificate in {cert_file}")
        raise LinkFailed(
            Reason(f"{where}: {text}", code_of(error)),
            is_refused=is_refused(error),
            is_certificate_error=isinstance(error, CertificateRefused),
        ) from error
    finally:
        if sock is not None:
            sock.close()


async def _secure(sock: socket.socket, host: str, tls: Tls | ReloadingContext) -> socket.socket:
    from coord.transport.tls.socket import secure  # loads OpenSSL, which plain connections do without

    try:
        context = tls.context()
    except ValueError as error:
        raise CertificateRefused(str(error)) from None
    return (await secure(sock, context, host))[0]


def status_of(answer: bytes | bytearray) -> int:
    """Return the status of an HTTP answer, or 0 if it is not one."""
    parts = answer.split(maxsplit=2)
    is_http = len(parts) > 1 and parts[0].startswith(b"HTTP/1.") and parts[1].isdigit()
    return int(parts[1]) if is_http else 0


def _why_declined(answer: bytes, received: bytes, subprotocol: str) -> str:
    status = status_of(answer)
    if not answer:
        return "closed the connection instead of answering the handshake"
    if not status:
        return "does not speak HTTP"
    if status == 101:
        return f"does not speak {subprotocol}"
    text = received.decode("utf-8", "replace").strip().partition("\n")[0]
    return f"declined with HTTP status {status}" + (f": {text[:200]}" if text else "")
