"""The client's WebSocket handshake by means of trio-websocket, which a member uses to dial another member.

The library runs on an in-memory stream: coord captures the request that it writes, and feeds it the response headers
from the real socket. coord thus does all socket I/O itself, with its own limits and deadlines, and the link takes over
at the first byte after the handshake.
"""

from __future__ import annotations

import logging
import socket
from contextlib import suppress

import trio
import trio_websocket

from coord.limits import KIB
from coord.transport.tcp import HeadTooLargeError, host_and_port, read_head, write_all
from coord.transport.websocket.dial import status_of

# trio-websocket logs every event at debug level. coord has its own events.
logging.getLogger("trio-websocket").setLevel(logging.WARNING)


class _HandshakeStream(trio.abc.Stream):
    """The stream that trio-websocket uses during a handshake."""

    def __init__(self) -> None:
        self._received = b""
        self.sent = bytearray()
        self.has_sent = trio.Event()
        self.is_done = trio.Event()
        """Set when trio-websocket has finished the handshake, successfully or not."""
        self._has_received = trio.Event()

    def feed(self, data: bytes) -> None:
        """Provide `data` as the server's response, for trio-websocket to read from this stream."""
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


async def trio_handshake(sock: socket.socket, host: str, port: int, subprotocol: str) -> tuple[bool, bytes, bytes]:
    """Do the handshake for `dial.open_link`."""
    # Limit the unsent data in the kernel, as Trio does for its own streams. The backlog then stays in the link's
    # buffer, where it counts for back pressure.
    with suppress(AttributeError, OSError):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, 16 * KIB)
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
                    host_and_port(host, port),
                    "/",
                    subprotocols=[subprotocol],
                )
                agreed = connection.subprotocol
                library.cancel_scope.cancel()
        except* Exception:
            # trio-websocket raises various errors if the response is not a valid handshake. All of them just mean that
            # the server did not accept.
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
    return agreed == subprotocol, answer, received
