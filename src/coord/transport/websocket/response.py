"""Carries one call of etcd's JSON API over a WebSocket. It does no I/O itself.

Incoming messages form the request body. Each line of the response is sent as one text message.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from websockets.exceptions import PayloadTooBig
from websockets.frames import DATA_OPCODES, Frame
from websockets.protocol import Protocol, Side, State

from coord.transport.link import CLOSE_INTERNAL, CLOSE_NORMAL
from coord.transport.websocket.link import SILENT_LOGGER


class WebSocketResponse:
    """The server's side of a WebSocket that carries one call, after the handshake.

    It passes outgoing bytes to `send`, and calls `on_end` when the WebSocket has closed. If the reason is a message
    above `message_bytes_max`, it calls `on_too_large` first.
    """

    def __init__(
        self,
        message_bytes_max: int,
        send: Callable[[bytes], None],
        on_end: Callable[[], None],
        on_too_large: Callable[[], None],
    ) -> None:
        self._protocol = Protocol(Side.SERVER, max_size=message_bytes_max, logger=SILENT_LOGGER)
        self._send = send
        self._on_end = on_end
        self._on_too_large = on_too_large
        self._is_in_message = False
        self._is_whole = False
        self.incomplete_bytes = 0
        """The approximate number of bytes buffered for a frame that has only partly arrived."""

    def receive(self, data: bytes) -> list[tuple[bytes, bool]]:
        """Parse received bytes, and return message fragments as `(data, is_last_fragment)` pairs."""
        if not data or self._protocol.state is not State.OPEN:
            return []
        self._protocol.receive_data(data)
        frames = [event for event in self._protocol.events_received() if isinstance(event, Frame)]
        self.incomplete_bytes = 0 if frames else self.incomplete_bytes + len(data)
        if isinstance(self._protocol.parser_exc, PayloadTooBig):
            self._on_too_large()
        self._flush()
        return [(bytes(frame.data), frame.fin) for frame in frames if frame.opcode in DATA_OPCODES]

    def begin(self, status: int, headers: Sequence[tuple[str, str]], size_bytes: int | None) -> None:
        """Start the response. `status` and `headers` are dropped, because a WebSocket message cannot carry them.

        Clients can still detect an error, because its code is in the body too.
        """
        self._is_whole = size_bytes is not None

    def write(self, data: bytes) -> None:
        """Send part of the response.

        The current WebSocket message is completed if `data` ends with a newline, or if `begin` was given the response's
        size.
        """
        self._write(data.removesuffix(b"\n"), is_last=self._is_whole or data.endswith(b"\n"))

    def end(self) -> None:
        """Close the WebSocket normally, after the complete response was written."""
        if self._is_in_message:
            self._write(b"", is_last=True)
        self._close(CLOSE_NORMAL)

    def abort(self) -> None:
        """Close the WebSocket with an error code. A partly sent message is left unfinished."""
        self._close(CLOSE_INTERNAL)

    def _write(self, data: bytes, *, is_last: bool) -> None:
        protocol = self._protocol
        (protocol.send_continuation if self._is_in_message else protocol.send_text)(data, is_last)
        self._is_in_message = not is_last
        self._flush()

    def _close(self, code: int) -> None:
        if self._protocol.state is State.OPEN:
            # Use `fail` to send the close frame, because `send_close` raises an error in the middle of a fragmented
            # message.
            self._protocol.fail(code)
            self._flush()

    def _flush(self) -> None:
        if data := b"".join(self._protocol.data_to_send()):
            self._send(data)
        if self._protocol.state is not State.OPEN:
            self._on_end()
