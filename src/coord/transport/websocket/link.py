"""A WebSocket link over a connected socket (RFC 6455).

A link begins after the opening handshake. It encodes and decodes binary messages itself, in half the time of the
general code in `websockets`. That code handles pings, closes and invalid frames.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable, Sequence
from typing import Final

from websockets.exceptions import PayloadTooBig
from websockets.frames import Opcode
from websockets.protocol import Protocol, Side, State

from coord.limits import (
    CONTROL_FRAMES_PER_SECOND,
    EMPTY_FRAGMENTS_SPARE,
    FRAME_BYTES_MAX,
    MESSAGE_COMPLETE_TIMEOUT_S,
    PROGRESS_BYTES,
    SEND_BUFFER_HARD_BYTES,
    SEND_BUFFER_HIGH_BYTES,
)
from coord.system import real_time
from coord.transport.link import (
    CLIENT_PING_TIMEOUTS,
    CLOSE_ABNORMAL,
    CLOSE_POLICY,
    CLOSE_PROTOCOL_ERROR,
    CLOSE_TOO_BIG,
    CLOSE_UNSUPPORTED,
    COALESCE_BYTES,
    ROUND_TRIP_INTERVAL_S,
    LinkEnd,
    PingTimeouts,
)
from coord.transport.socket_stream import SocketStream
from coord.transport.timer import TICK_S, ticks
from coord.transport.websocket import masking
from coord.transport.websocket.frames import (
    BINARY,
    FIRST_FRAGMENT,
    LAST_FRAGMENT,
    MASK_BYTES,
    MASKED,
    MIDDLE_FRAGMENT,
    binary_frame,
    close_frame,
    close_reason,
    frame_size,
    long_frame_head,
    masked_binary_frame,
)

_MESSAGE_COMPLETE_TICKS: Final = ticks(MESSAGE_COMPLETE_TIMEOUT_S)
_CONTROL_FRAMES_PER_TICK: Final = int(CONTROL_FRAMES_PER_SECOND * TICK_S)
_ROUND_TRIP_TICKS: Final = ticks(ROUND_TRIP_INTERVAL_S)
"""The number of timer ticks between the pings that measure the round-trip time. The samples feed a metric, and the
distances between members by which the leader is placed."""
_TIMED_PING: Final = b"timed"
_TOO_BIG: Final = "message too big"
_OF_MESSAGES: Final = (BINARY, MIDDLE_FRAGMENT, FIRST_FRAGMENT, LAST_FRAGMENT)

# The `websockets` library logs every connection. Silence it, because coord logs its own events for connections.
SILENT_LOGGER: Final = logging.getLogger("coord.transport.machine")
SILENT_LOGGER.setLevel(logging.CRITICAL + 1)


class WebSocketLink(SocketStream):
    """A WebSocket after its handshake. It owns `sock`, which must be non-blocking.

    `answer` is the server's handshake response, if that still has to be sent. `received` are bytes that came after the
    handshake in the same read. A message above `max_message_bytes` ends the link with code 1009.
    """

    __slots__ = (
        "_control_frames",
        "_fragment_count",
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
        """The value that the mask bit must have in received frames: set on a server and clear on a client, because only
        clients mask."""
        self._rest = bytearray()
        """The bytes of a frame that has only partly arrived. They are parsed again once there are `_needed` of them."""
        self._needed = 0
        self._fragments: bytearray | None = None
        """The payload so far of a message that arrives in fragments, or None between messages."""
        self._fragment_count = 0
        self._control_frames = 0
        self._partial_since: int | None = None
        self._partial_bytes = 0
        """The size of the partly received message at tick `_partial_since`, when it began or last made progress. Used
        to detect a stalled message."""
        self._observe_round_trip: Callable[[float], None] | None = None
        self._timed_ping_at: float | None = None
        if answer:
            self._push(answer)
        if received:
            self._feed(received)

    @property
    def _protocol(self) -> Protocol:
        """The `websockets` state machine for control and invalid frames. Created lazily, to keep new links cheap."""
        if self._lazy_protocol is None:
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
            # S39: send the header and a large payload separately. Concatenating them for a 64 MiB reply can take a
            # third of the longest allowed event loop stall.
            self._push(long_frame_head(len(message)))
            self._push(message)

    def send_many(self, messages: Sequence[bytes]) -> None:
        """Send messages in order, with a single system call if their total size is small."""
        if len(messages) == 1 or sum(map(len, messages)) > COALESCE_BYTES:
            super().send_many(messages)
        elif self.closed is None:
            frame = binary_frame if self._mask_bit else masked_binary_frame
            self._push(b"".join(map(frame, messages)))

    def _push_protocol(self) -> None:
        self._push(b"".join(self._protocol.data_to_send()))

    # ---- receiving

    async def recv_short(self, bytes_max: int) -> bytes:
        """Return the first message of an unidentified peer. Close the link if it is longer than `bytes_max`."""
        default, self._max_message_bytes = self._max_message_bytes, bytes_max
        # A frame header may already have arrived together with the handshake. Force it to be parsed again, against the
        # lower size limit.
        self._needed = 0
        self._reset_protocol()
        try:
            return await self.recv()
        finally:
            self._max_message_bytes = default
            self._reset_protocol()

    def _reset_protocol(self) -> None:
        """Discard `_protocol`, so that it is recreated with the current message size limit."""
        if self.closed is None:
            self._lazy_protocol = None

    def _feed(self, data: bytes | bytearray) -> None:
        """Parse received bytes, and add complete messages to the inbox.

        Binary messages and their fragments are decoded here. Other frames go to `_protocol`, which is given only whole
        frames, so that it is never left in the middle of one.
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
                # The frame is wrongly masked or too large. Let `_protocol` reject it with the proper reason, which
                # closes the link.
                self._feed_protocol(bytes(data[start:]))
                return
            body = start + head + mask_bytes
            after = body + length
            if not head or after > end:
                rest += memoryview(data)[start:]
                self._needed = after - start if head else 0
                break
            has_frames = True
            if (kind := data[start]) in _OF_MESSAGES:
                # `data` is a bytearray if the message arrived in several reads. Slice it through a memoryview, to avoid
                # copying a long message twice.
                message = data[body:after] if type(data) is bytes else bytes(memoryview(data)[body:after])
                if mask_bit:
                    message = masking.apply_mask(message, bytes(data[body - mask_bytes : body]))
                if kind == BINARY and self._fragments is None:
                    self._inbox.append(message)
                    start = after
                    continue
                self._add_fragment(kind, message)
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
        if self._fragments and self.on_partial is not None:
            self.on_partial()

    def is_receiving(self) -> bool:
        """Return True if a message has started to arrive but is not complete yet."""
        return self._partial_since is not None

    def peek(self, size_bytes: int) -> bytes:
        """Return the first bytes of a partly received message from a node, or empty bytes if they are not available."""
        if self._fragments:
            return bytes(self._fragments[:size_bytes])
        head, _ = frame_size(self._rest, 0)
        return bytes(self._rest[head : head + size_bytes]) if head else b""

    def _incomplete_bytes(self) -> int:
        return len(self._rest) + len(self._fragments or b"")

    def _feed_protocol(self, data: bytes) -> None:
        protocol = self._protocol
        protocol.receive_data(data)
        for frame in protocol.events_received():
            opcode = frame.opcode  # type: ignore[union-attr]  # no handshake events after the handshake
            if opcode is Opcode.TEXT:
                self._fail(CLOSE_UNSUPPORTED, "WebSocket text messages are not supported: send binary messages")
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

    def _add_fragment(self, kind: int, payload: bytes) -> None:
        """Add the payload of a frame whose first byte is `kind` to the message that is arriving in fragments."""
        fragments = self._fragments
        if fragments is None and kind == FIRST_FRAGMENT:
            fragments = self._fragments = bytearray()
            # Time each message by itself. In a steady stream, every read may end within some message.
            self._partial_since = None
            self._partial_bytes = self._fragment_count = 0
        elif fragments is None or kind in (FIRST_FRAGMENT, BINARY):
            self._fail(CLOSE_PROTOCOL_ERROR, "the fragments of a message are out of order")
            return
        fragments += payload
        self._fragment_count += 1
        if len(fragments) > self._max_message_bytes:
            self._fail(CLOSE_TOO_BIG, _TOO_BIG)
        elif self._fragment_count > len(fragments) + EMPTY_FRAGMENTS_SPARE:
            self._fail(CLOSE_POLICY, "too many empty fragments")
        elif kind == LAST_FRAGMENT:
            self._inbox.append(bytes(fragments))
            self._fragments = None

    # ---- round trips

    def measure_round_trips(self, observe: Callable[[float], None]) -> None:
        """Ping the other side every few seconds, and pass each round-trip time, in seconds, to `observe`."""
        self._observe_round_trip = observe
        self._send_timed_ping()

    def _send_timed_ping(self) -> None:
        if self.closed is None and self._timed_ping_at is None:
            self._timed_ping_at = real_time.perf_counter()
            self._protocol.send_ping(_TIMED_PING)
            self._push_protocol()

    def _on_timed_pong(self) -> None:
        if self._observe_round_trip is not None and self._timed_ping_at is not None:
            self._observe_round_trip(real_time.perf_counter() - self._timed_ping_at)
            self._timed_ping_at = None

    # ---- closing

    def _fail(self, code: int, reason: str) -> None:
        self._protocol.fail(code, close_reason(reason))
        self._push_protocol()
        self._finish(code, reason, LinkEnd.MISUSED)

    def _finish_by_protocol(self) -> None:
        """Record that `_protocol` has closed the link, because the other side sent a close frame or a bad frame."""
        protocol = self._protocol
        if protocol.parser_exc is None and protocol.close_rcvd is not None:
            self._finish(int(protocol.close_rcvd.code), protocol.close_rcvd.reason, LinkEnd.PEER)
            return
        sent = protocol.close_sent
        code = int(sent.code) if sent is not None else CLOSE_ABNORMAL
        text = _TOO_BIG if isinstance(protocol.parser_exc, PayloadTooBig) else str(protocol.parser_exc)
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
        """Send an unsolicited pong, to show that this side is alive.

        RFC 6455 §5.5.3 allows unsolicited pongs, so browsers accept them.
        """
        if self.closed is None:
            self._protocol.send_pong(b"")
            self._push_protocol()

    def _needs_tick(self) -> bool:
        return self._partial_since is not None or self._observe_round_trip is not None

    def on_tick(self, tick: int) -> None:
        """Close the link if a partly received message has stalled, and check the other timeouts."""
        self._control_frames = 0
        if self._observe_round_trip is not None and not tick % _ROUND_TRIP_TICKS:
            self._send_timed_ping()
        if self.closed is None and self._partial_since is not None:
            size_bytes = self._incomplete_bytes()
            if size_bytes >= self._partial_bytes + PROGRESS_BYTES or not self._is_reading:
                self._partial_since = tick
                self._partial_bytes = size_bytes
            elif tick - self._partial_since > _MESSAGE_COMPLETE_TICKS:
                reason = f"a partly received message has made almost no progress for {MESSAGE_COMPLETE_TIMEOUT_S:g} s"
                self._fail(CLOSE_POLICY, reason)
        super().on_tick(tick)
