"""The state of one HTTP/2 stream, and the reassembly of gRPC messages, which DATA frames may split anywhere."""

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
"""Compressed input is inflated this many bytes at a time. Deflate expands data by a factor of at most 1 032, so this
bounds the time of one step for any input."""


class Stream:
    """The state of one HTTP/2 stream. Defaults are class attributes, which keeps most instances small."""

    is_grpc = True

    # The attributes from here to `received_bytes` describe the incoming direction, from the client.
    is_half_closed = False
    takes_gzip = False
    announced_bytes: int | None = None
    """How many body bytes of a plain (non-gRPC) request are still expected, by its `content-length`. None if it has no
    such header."""
    incomplete: bytearray | None = None
    """The start of an incomplete message."""
    needed_bytes = 0
    """How many bytes `incomplete` must have before it is parsed again: the size of the prefix, or of the whole
    message."""
    received_bytes = 0
    """The bytes received on this stream since the server last sent a WINDOW_UPDATE for it."""

    # The attributes from here on describe the outgoing direction, to the client.
    headers = HEADERS_OK
    """The header block that the response starts with. It is set to empty bytes once it has been sent."""
    credit = 0
    """Window updates received minus bytes sent. The stream's send window is this plus the initial window that all
    streams share."""
    waiting: deque[memoryview] | None = None
    """Outgoing data that is queued because of flow control or its size. It is not split into frames yet."""
    waiting_bytes = 0
    moved_at = 0
    """The tick at which this stream last sent some of its queued data, or began to queue data. Used to detect stalled
    streams."""
    is_queued = False
    """True while the stream is in the connection's round-robin queue of streams that are ready to send."""
    trailers = b""
    """The header block that ends the stream once its queued data is sent. If it is not empty, the response is
    complete."""


class CallFault(Exception):
    """The client sent an invalid message. Only this stream ends."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


class MessageTooLarge(CallFault):
    """The client has announced a message above the limit."""


def read_messages(number: int, stream: Stream, payload: bytes, bytes_max: int) -> list[Message | Compressed]:
    """Return the gRPC messages that `payload` completes, and buffer any partial message in `stream`."""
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
    """Decompress a gzip message, yielding between steps so that other work can run.

    Return the message, or None if it is larger than `bytes_max`. Raises `CallFault` if the data is corrupt.
    """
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
                raise zlib.error("extra data after the end of the gzip stream")
        if not inflater.eof:
            raise zlib.error("unexpected EOF")
    except zlib.error as error:
        raise CallFault(INTERNAL, f"grpc: failed to read decompressed data: {error}") from None
    return bytes(message)
