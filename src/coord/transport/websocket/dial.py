"""Opens a client's link with any event loop: the connection, and the client's side of the handshake."""

from __future__ import annotations

import re
import socket
from typing import TYPE_CHECKING, Final

from websockets.client import ClientProtocol
from websockets.protocol import State
from websockets.typing import Subprotocol
from websockets.uri import WebSocketURI

from coord.limits import HTTP_HEAD_BYTES_MAX
from coord.runtime.current import current_loop
from coord.transport.link import CertificateRefused, Link, LinkFailed
from coord.transport.tcp import connect
from coord.transport.websocket.link import SILENT_LOGGER, WebSocketLink

if TYPE_CHECKING:
    from coord.transport.tls.context import Tls

_HEAD_END: Final = re.compile(rb"\n\r?\n")
"""RFC 9112 §2.2: a line may end without a carriage return, for example if somebody types a request."""
_READ_BYTES: Final = 4096


class HeadTooLargeError(Exception):
    """The other side sent more than an HTTP head may have."""


async def open_link(
    host: str, port: int, *, subprotocol: str, timeout: float, max_message_bytes: int, tls: Tls | None = None
) -> Link:
    """Return a link to a server, within `timeout` seconds. With `tls`, it is encrypted.

    Raises `LinkFailed` if the address cannot be reached, or the server refuses or does not answer in time.
    """
    where = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    sock: socket.socket | None = None
    try:
        with current_loop().within(timeout):
            sock = await connect(host, port)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls is not None:
                sock = await _secure(sock, host, tls)
            received = await _shake_hands(sock, WebSocketURI(False, host, port, "/", ""), where, subprotocol)
            link = WebSocketLink(
                sock, is_client=True, subprotocol=subprotocol, received=received, max_message_bytes=max_message_bytes
            )
            sock = None
            return link
        raise LinkFailed(f"{where}: no answer within {timeout:g} s")
    except HeadTooLargeError:
        raise LinkFailed(f"{where}: the answer is no HTTP head") from None
    except OSError as error:
        is_refused, text = isinstance(error, ConnectionRefusedError), error.strerror or str(error)
        if tls is not None and tls.cert_file:
            text = text.replace("this side's certificate", f"the certificate in {tls.cert_file}")
        is_certificate_error = isinstance(error, CertificateRefused)
        raise LinkFailed(
            f"{where}: {text}", is_refused=is_refused, is_certificate_error=is_certificate_error
        ) from error
    finally:
        if sock is not None:
            sock.close()


async def _secure(sock: socket.socket, host: str, tls: Tls) -> socket.socket:
    from coord.transport.tls.socket import secure  # only for who uses it: it loads OpenSSL

    try:
        context = tls.context()
    except ValueError as error:
        sock.close()
        raise CertificateRefused(str(error)) from None
    return (await secure(sock, context, host))[0]


async def _shake_hands(sock: socket.socket, uri: WebSocketURI, where: str, subprotocol: str) -> bytes:
    """Open a WebSocket. Return the bytes that came after the server's answer."""
    protocol = ClientProtocol(uri, subprotocols=[Subprotocol(subprotocol)], logger=SILENT_LOGGER)
    protocol.send_request(protocol.connect())
    await write_all(sock, b"".join(protocol.data_to_send()))
    answer, received = await read_head(sock)
    if status_of(answer) == 101:
        protocol.receive_data(answer)
    if protocol.state is not State.OPEN or protocol.subprotocol != subprotocol:
        raise LinkFailed(f"{where}: {declined(answer, received, subprotocol)}", status=status_of(answer))
    return received


async def read_head(
    sock: socket.socket, looks_wrong: tuple[bytes, ...] = (), received: bytes = b""
) -> tuple[bytes, bytes]:
    """Return an HTTP head including its empty line, and the bytes after it. `received` are bytes that were read before.

    An empty line before it is ignored (RFC 9112 §2.2). An incomplete head is returned if the stream ended, or if it
    begins with one of `looks_wrong`. Raises `HeadTooLargeError` and `OSError`.
    """
    data, loop = bytearray(received), current_loop()
    is_first = True
    while True:
        if is_first and data.startswith(b"\r\n"):
            is_first = False
            del data[:2]
        if end := _HEAD_END.search(data):
            return bytes(data[: end.end()]), bytes(data[end.end() :])
        if len(data) >= HTTP_HEAD_BYTES_MAX:
            raise HeadTooLargeError
        if data and bytes(data).startswith(looks_wrong):
            return bytes(data), b""
        try:
            more = sock.recv(_READ_BYTES)
        except BlockingIOError:
            await loop.wait_readable(sock.fileno())
            continue
        if not more:
            return bytes(data), b""
        data += more


async def write_all(sock: socket.socket, data: bytes) -> None:
    """Write `data` to a non-blocking socket. Raises `OSError`."""
    view, loop = memoryview(data), current_loop()
    while view:
        try:
            view = view[sock.send(view) :]
        except BlockingIOError:
            await loop.wait_writable(sock.fileno())
    await loop.checkpoint()


def status_of(answer: bytes | bytearray) -> int:
    """Return the status of an HTTP answer, or 0 if it is not one."""
    parts = answer.split(maxsplit=2)
    is_http = len(parts) > 1 and parts[0].startswith(b"HTTP/1.") and parts[1].isdigit()
    return int(parts[1]) if is_http else 0


def declined(answer: bytes, received: bytes, subprotocol: str) -> str:
    """Describe an answer that does not open a link."""
    status = status_of(answer)
    if not answer:
        return "closed the connection instead of answering the handshake"
    if not status:
        return "does not speak HTTP"
    if status == 101:
        return f"does not speak {subprotocol}"
    text = received.decode("utf-8", "replace").strip().partition("\n")[0]
    return f"declined with HTTP status {status}" + (f": {text[:200]}" if text else "")
