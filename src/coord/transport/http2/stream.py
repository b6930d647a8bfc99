"""The state of one call, and the gRPC messages in its DATA frames, which can cut them anywhere."""

from __future__ import annotations

import struct
from collections import deque
from typing import Final

from coord.transport.http2.request_headers import INTERNAL, RESOURCE_EXHAUSTED
from coord.transport.http2.response_headers import HEADERS_OK

PREFIX_BYTES: Final = 5
"""The size of a message's prefix: whether it is compressed, and its length."""
pack_prefix: Final = struct.Struct("!BL").pack
unpack_prefix: Final = struct.Struct("!BL").unpack_from


class Stream:
    """Defaults are on the class, so that most calls need only a small object."""

    # From the client.
    is_half_closed = False
    incomplete: bytearray | None = None
    """The start of an incomplete message."""
    needed_bytes = 0
    """The size that `incomplete` needs before it is worth reading again."""
    received_bytes = 0
    """How much was received since the window was last renewed."""

    # To the client.
    headers = HEADERS_OK
    """The header block to begin with. It is empty after it was sent."""
    credit = 0
    """The stream's window, relative to the initial window of all streams."""
    waiting: deque[memoryview] | None = None
    """Data that flow control holds back, without frame heads."""
    waiting_bytes = 0
    moved_at = 0
    """The tick at which waiting data was last sent, or began to wait."""
    is_queued = False
    """True if the stream is in the queue of those that can send."""
    trailers = b""
    """The last frames, for when nothing waits any more. The answer is complete."""


class CallFault(Exception):
    """The client sent an invalid message. Only this stream ends."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


def read_messages(stream: Stream, payload: bytes, bytes_max: int) -> list[bytes]:
    """Return the messages that end in `payload`, and keep the start of the next one in `stream`."""
    if stream.incomplete is not None:
        stream.incomplete += payload
        if len(stream.incomplete) < stream.needed_bytes:
            return []
        payload, stream.incomplete = bytes(stream.incomplete), None
    messages = []
    at, end = 0, len(payload)
    needed = PREFIX_BYTES
    while end - at >= PREFIX_BYTES:
        is_compressed, length = unpack_prefix(payload, at)
        if is_compressed:
            raise CallFault(INTERNAL, "grpc: compressed flag set with identity or empty encoding")
        if length > bytes_max:
            raise CallFault(RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({length} vs. {bytes_max})")
        needed = PREFIX_BYTES + length
        if end - at < needed:
            break
        messages.append(payload[at + PREFIX_BYTES : at + needed])
        at += needed
        needed = PREFIX_BYTES
    if at < end:
        stream.incomplete, stream.needed_bytes = bytearray(payload[at:]), needed
    return messages
