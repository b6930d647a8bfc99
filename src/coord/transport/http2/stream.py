"""The state of one call, and the gRPC messages in its DATA frames, which can cut them anywhere."""

from __future__ import annotations

import struct
import zlib
from collections import deque
from collections.abc import Generator
from typing import Final

from coord.transport.http2.events import Compressed, Message
from coord.transport.http2.request_headers import INTERNAL, RESOURCE_EXHAUSTED
from coord.transport.http2.response_headers import HEADERS_OK

PREFIX_BYTES: Final = 5
"""The size of a message's prefix: whether it is compressed, and its length."""
pack_prefix: Final = struct.Struct("!BL").pack
unpack_prefix: Final = struct.Struct("!BL").unpack_from
_GZIP: Final = 16 + zlib.MAX_WBITS
_INFLATE_STEP_BYTES: Final = 8 * 1024
"""Deflate makes at most 1 032 bytes of one. So this bounds the time of a step, whatever the data."""


class Stream:
    """Defaults are on the class, so that most calls need only a small object."""

    is_grpc = True

    # From the client.
    is_half_closed = False
    takes_gzip = False
    announced_bytes: int | None = None
    """What is left of the `content-length` of a request that is no gRPC call."""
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


class MessageTooLarge(CallFault):
    """The client has announced a message above the limit."""


def read_messages(number: int, stream: Stream, payload: bytes, bytes_max: int) -> list[Message | Compressed]:
    """Return the messages that end in `payload`, and keep the start of the next one in `stream`."""
    if stream.incomplete is not None:
        stream.incomplete += payload
        if len(stream.incomplete) < stream.needed_bytes:
            return []
        payload = bytes(stream.incomplete)
        stream.incomplete = None
    messages: list[Message | Compressed] = []
    at = 0
    end = len(payload)
    needed = PREFIX_BYTES
    while end - at >= PREFIX_BYTES:
        is_compressed, length = unpack_prefix(payload, at)
        if is_compressed > 1:
            raise CallFault(INTERNAL, f"grpc: received unexpected payload format {is_compressed}")
        if is_compressed and not stream.takes_gzip:
            raise CallFault(INTERNAL, "grpc: compressed flag set with identity or empty encoding")
        if length > bytes_max:
            text = f"grpc: received message larger than max ({length} vs. {bytes_max})"
            raise MessageTooLarge(RESOURCE_EXHAUSTED, text)
        needed = PREFIX_BYTES + length
        if end - at < needed:
            break
        messages.append((Compressed if is_compressed else Message)(number, payload[at + PREFIX_BYTES : at + needed]))
        at += needed
        needed = PREFIX_BYTES
    if at < end:
        stream.incomplete = bytearray(payload[at:])
        stream.needed_bytes = needed
    return messages


def inflate(data: bytes, bytes_max: int) -> Generator[None, None, bytes | None]:
    """Return the message in gzip `data`, in steps, or None if it is above `bytes_max`. Raises `CallFault`."""
    inflater = zlib.decompressobj(_GZIP)
    message = bytearray()
    try:
        for start in range(0, len(data), _INFLATE_STEP_BYTES):
            if start:
                yield
            message += inflater.decompress(data[start : start + _INFLATE_STEP_BYTES], bytes_max + 1 - len(message))
            if len(message) > bytes_max:
                return None
            if inflater.unused_data:
                raise zlib.error("data follows the end of the gzip")
        if not inflater.eof:
            raise zlib.error("unexpected EOF")
    except zlib.error as error:
        raise CallFault(INTERNAL, f"grpc: failed to read decompressed data: {error}") from None
    return bytes(message)
