"""A WebSocket link over a connected socket (RFC 6455).

A link begins after the opening handshake. It encodes and decodes whole binary messages itself, in half the time of the
general code in `websockets`. That code handles pings, closes, fragments and invalid frames.
"""

from __future__ import annotations

import logging
import socket
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from coord.limits import (
    CONTROL_FRAMES_PER_SECOND,
    FRAGMENTS_PER_MESSAGE,
    FRAME_BYTES_MAX,
    MESSAGE_COMPLETE_TIMEOUT_S,
    PROGRESS_BYTES,
    SEND_BUFFER_HARD_BYTES,
    SEND_BUFFER_HIGH_BYTES,
)
from coord.transport.link import (
    CLIENT_PING_TIMEOUTS,
    CLOSE_ABNORMAL,
    CLOSE_POLICY,
    CLOSE_TOO_BIG,
    CLOSE_UNSUPPORTED,
    COALESCE_BYTES,
    ROUND_TRIP_INTERVAL_S,
    LinkEnd,
    PingTimeouts,
)
from coord.transport.socket_stream import SocketStream
from coord.transport.timer import TICK_S, ticks
from coord.transport.websocket import library
from coord.transport.websocket.frames import (
    BINARY,
    MASK_BYTES,
    MASKED,
    binary_frame,
    close_frame,
    close_reason,
    frame_size,
    long_frame_head,
    masked_binary_frame,
)

if TYPE_CHECKING:
    from websockets.protocol import Protocol

_MESSAGE_COMPLETE_TICKS: Final = ticks(MESSAGE_COMPLETE_TIMEOUT_S)
_CONTROL_FRAMES_PER_TICK: Final = int(CONTROL_FRAMES_PER_SECOND * TICK_S)
_ROUND_TRIP_TICKS: Final = ticks(ROUND_TRIP_INTERVAL_S)
"""How often the metric gets a sample. Nothing waits for it."""
_LIBRARY_TICKS: Final = ticks(2.0)
"""A command that runs on loads `websockets` now. At a first ping after days, its files might be gone."""
_TIMED_PING: Final = b"timed"

# `websockets` logs each connection. coord has its own events for that.
SILENT_LOGGER: Final = logging.getLogger("coord.transport.machine")
SILENT_LOGGER.setLevel(logging.CRITICAL + 1)


class WebSocketLink(SocketStream):
    """A WebSocket after its handshake. It owns `sock`, which must be non-blocking.

    `answer` is the end of the handshake, if that is still to be sent. `received` are bytes that came after the
    handshake in the same read. A message above `max_message_bytes` ends the link with code 1009.
    """

    __slots__ = (
        "_control_frames",
        "_fragments",
        "_lazy_protocol",
        "_mask_bit",
        "_max_message_bytes",
        "_needed",
        "_observe_round_trip",
        "_partial_bytes",
        "_partial_since",
        "_rest",
        "_timed_ping_at",
    )

    def __init__(
        self,
        sock: socket.socket,
        *,
        is_client: bool,
        subprotocol: str,
        answer: bytes = b"",
        received: bytes = b"",
        max_message_bytes: int = FRAME_BYTES_MAX,
        hard_bytes: int = SEND_BUFFER_HARD_BYTES,
        ping_timeouts: PingTimeouts = CLIENT_PING_TIMEOUTS,
    ) -> None:
        super().__init__(sock, subprotocol, hard_bytes, ping_timeouts)
        self._lazy_protocol: Protocol | None = None
        self._max_message_bytes = max_message_bytes
        self._mask_bit = 0 if is_client else MASKED
        """The mask bit of received frames. Only clients mask their frames."""
        self._rest = bytearray()
        """The start of an incomplete frame. It is read again when there are `_needed` bytes."""
        self._needed = 0
        self._fragments: list[bytes] | None = None
        self._control_frames = 0
        self._partial_since: int | None = None
        self._partial_bytes = 0
        """The tick when the incomplete message began or last made progress, and its size then."""
        self._observe_round_trip: Callable[[float], None] | None = None
        self._timed_ping_at: float | None = None
        if answer:
            self._push(answer)
        if received:
            self._feed(received)

    @property
    def _protocol(self) -> Protocol:
        """It is made when it is first needed, so that a crowd of new links costs less."""
        if self._lazy_protocol is None:
            from websockets.protocol import Protocol, Side

            side = Side.SERVER if self._mask_bit else Side.CLIENT
            self._lazy_protocol = Protocol(side, max_size=self._max_message_bytes, logger=SILENT_LOGGER)
        return self._lazy_protocol

    # ---- sending

    def send(self, message: bytes) -> None:
        """Send a message without waiting."""
        if self.closed is not None:
            return
        if not self._mask_bit:
            self._push(masked_binary_frame(message))
        elif len(message) <= SEND_BUFFER_HIGH_BYTES:
            self._push(binary_frame(message))
        else:
            # S39: to join the head and a reply of 64 MiB can take a third of the longest pause that is allowed.
            self._push(long_frame_head(len(message)))
            self._push(message)

    def send_many(self, messages: Sequence[bytes]) -> None:
        """Send short messages with one system call."""
        if len(messages) == 1 or sum(map(len, messages)) > COALESCE_BYTES:
            super().send_many(messages)
        elif self.closed is None:
            frame = binary_frame if self._mask_bit else masked_binary_frame
            self._push(b"".join(map(frame, messages)))

    def _push_protocol(self) -> None:
        self._push(b"".join(self._protocol.data_to_send()))

    # ---- receiving

    async def recv_short(self, bytes_max: int) -> bytes:
        """Return the first message of an unknown caller. End the link rather than buffer a longer one."""
        default, self._max_message_bytes = self._max_message_bytes, bytes_max
        # The head of a frame may have come with the handshake. It is checked again.
        self._needed = 0
        self._reset_protocol()
        try:
            return await self.recv()
        finally:
            self._max_message_bytes = default
            self._reset_protocol()

    def _reset_protocol(self) -> None:
        """Have `_protocol` take over a new limit. A message that has begun in fragments ends the link."""
        if self.closed is None:
            self._lazy_protocol = None

    def _feed(self, data: bytes | bytearray) -> None:
        """Read the messages in `data`. Whole ones are decoded here, and other frames by `_protocol`.

        `_protocol` gets only whole frames, so it is never in the middle of one.
        """
        rest = self._rest
        if rest:
            rest += data
            if len(rest) < self._needed:
                if self.on_partial is not None:
                    self.on_partial()
                return
            data = rest
            self._rest = bytearray()
            rest = self._rest
        start = 0
        end = len(data)
        has_frames = False
        mask_bit = self._mask_bit
        mask_bytes = MASK_BYTES if self._mask_bit else 0
        while start < end:
            head, length = frame_size(data, start)
            if head and (data[start + 1] & MASKED != mask_bit or length > self._max_message_bytes):
                # `_protocol` refuses the frame and gives the reason. What follows is not read.
                self._feed_protocol(bytes(data[start:]))
                return
            body = start + head + mask_bytes
            after = body + length
            if not head or after > end:
                rest += memoryview(data)[start:]
                self._needed = after - start if head else 0
                break
            has_frames = True
            if data[start] == BINARY and self._fragments is None:
                # A long message arrives in many reads. Avoiding one copy makes a difference.
                message = data[body:after] if type(data) is bytes else bytes(memoryview(data)[body:after])
                if mask_bit:
                    message = library.apply_mask(message, bytes(data[body - mask_bytes : body]))
                self._inbox.append(message)
            else:
                self._feed_protocol(bytes(data[start:after]))
                if self.closed is not None:
                    return
            start = after
        if self._fragments is None and has_frames:
            self._partial_since = self._timer.tick if rest else None
            self._partial_bytes = 0
        elif self._partial_since is None:
            self._partial_since = self._timer.tick

    def is_receiving(self) -> bool:
        """Return whether a message has arrived in part."""
        return self._partial_since is not None

    def peek(self, size_bytes: int) -> bytes:
        """See `Link`."""
        if self._fragments:
            return self._fragments[0][:size_bytes]
        head, _ = frame_size(self._rest, 0)
        return bytes(self._rest[head : head + size_bytes]) if head else b""

    def _incomplete_bytes(self) -> int:
        return len(self._rest) if self._fragments is None else len(self._rest) + sum(map(len, self._fragments))

    def _feed_protocol(self, data: bytes) -> None:
        from websockets.frames import Opcode
        from websockets.protocol import State

        protocol = self._protocol
        protocol.receive_data(data)
        for frame in protocol.events_received():
            opcode = frame.opcode  # type: ignore[union-attr]  # no handshake events after the handshake
            if opcode is Opcode.BINARY or opcode is Opcode.CONT:
                self._add_fragment(bytes(frame.data), frame.fin)  # type: ignore[union-attr]
            elif opcode is Opcode.TEXT:
                self._fail(CLOSE_UNSUPPORTED, "text messages are not part of the protocol, send binary ones")
            elif opcode is not Opcode.CLOSE:
                self._control_frames += 1
                if opcode is Opcode.PONG and frame.data == _TIMED_PING:  # type: ignore[union-attr]
                    self._on_timed_pong()
            if self.closed is not None:
                return
        if self._control_frames > _CONTROL_FRAMES_PER_TICK:
            self._fail(CLOSE_POLICY, "too many control frames")
            return
        if protocol.writes:
            self._push_protocol()
        if protocol.state is not State.OPEN and self.closed is None:
            self._finish_by_protocol()

    def _add_fragment(self, data: bytes, is_last: bool) -> None:
        if self._fragments is None:
            self._fragments = []
        self._fragments.append(data)
        if len(self._fragments) > FRAGMENTS_PER_MESSAGE:
            self._fail(CLOSE_TOO_BIG, f"a message in more than {FRAGMENTS_PER_MESSAGE} fragments")
        elif is_last:
            self._inbox.append(b"".join(self._fragments))
            self._fragments = None

    # ---- round trips

    def measure_round_trips(self, observe: Callable[[float], None]) -> None:
        """See `Link`. Each WebSocket answers pings, so older releases do too."""
        self._observe_round_trip = observe
        self._send_timed_ping()

    def _send_timed_ping(self) -> None:
        if self.closed is None and self._timed_ping_at is None:
            self._timed_ping_at = time.perf_counter()
            self._protocol.send_ping(_TIMED_PING)
            self._push_protocol()

    def _on_timed_pong(self) -> None:
        if self._observe_round_trip is not None and self._timed_ping_at is not None:
            self._observe_round_trip(time.perf_counter() - self._timed_ping_at)
            self._timed_ping_at = None

    # ---- the end

    def _fail(self, code: int, reason: str) -> None:
        self._protocol.fail(code, close_reason(reason))
        self._push_protocol()
        self._finish(code, reason, LinkEnd.MISUSED)

    def _finish_by_protocol(self) -> None:
        """Note that `_protocol` has closed the link: a close message came, or the other side broke the rules."""
        from websockets.exceptions import PayloadTooBig

        protocol = self._protocol
        if protocol.parser_exc is None and protocol.close_rcvd is not None:
            self._finish(int(protocol.close_rcvd.code), protocol.close_rcvd.reason, LinkEnd.PEER)
            return
        sent = protocol.close_sent
        code = int(sent.code) if sent is not None else CLOSE_ABNORMAL
        text = "message too big" if isinstance(protocol.parser_exc, PayloadTooBig) else str(protocol.parser_exc)
        self._finish(code, text, LinkEnd.MISUSED)

    def _finish(self, code: int, reason: str, end: LinkEnd, silent_s: float | None = None) -> None:
        super()._finish(code, reason, end, silent_s)
        self._rest = bytearray()
        self._fragments = None

    def _send_close(self, code: int, reason: str) -> None:
        self._push(close_frame(code, reason, is_masked=not self._mask_bit))

    def _ping(self) -> None:
        self._protocol.send_ping(b"")
        self._push_protocol()

    def pong(self) -> None:
        """See `Link`. RFC 6455 §5.5.3 allows that, so browsers and older releases take it."""
        if self.closed is None:
            self._protocol.send_pong(b"")
            self._push_protocol()

    def _needs_tick(self) -> bool:
        return self._partial_since is not None or self._observe_round_trip is not None

    def on_tick(self, tick: int) -> None:
        """End the link if a message makes no progress, and check the other timeouts."""
        self._control_frames = 0
        if tick > _LIBRARY_TICKS:
            library.load()
        if self._observe_round_trip is not None and not tick % _ROUND_TRIP_TICKS:
            self._send_timed_ping()
        if self.closed is None and self._partial_since is not None:
            size_bytes = self._incomplete_bytes()
            if size_bytes >= self._partial_bytes + PROGRESS_BYTES or not self._is_reading:
                self._partial_since = tick
                self._partial_bytes = size_bytes
            elif tick - self._partial_since > _MESSAGE_COMPLETE_TICKS:
                reason = f"a message was not completed, and has hardly grown for {MESSAGE_COMPLETE_TIMEOUT_S:g} s"
                self._fail(CLOSE_POLICY, reason)
        super().on_tick(tick)
