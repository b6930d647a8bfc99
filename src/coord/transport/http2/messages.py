"""Reads gRPC messages from the payloads of DATA frames, which can cut them anywhere."""

from __future__ import annotations

import struct
from typing import Final

from coord.transport.http2.request_headers import INTERNAL, RESOURCE_EXHAUSTED
from coord.transport.http2.stream import Stream

PREFIX_BYTES: Final = 5
"""The size of a message's prefix: whether it is compressed, and its length."""
pack_prefix: Final = struct.Struct("!BL").pack
unpack_prefix: Final = struct.Struct("!BL").unpack_from


class CallFault(Exception):
    """The client sent an invalid message. Only this stream ends."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


def read_messages(stream: Stream, payload: bytes, bytes_max: int) -> list[bytes]:
    """Return the messages that end in `payload`, and keep the start of the next one in `stream`."""
    if stream.unread is not None:
        stream.unread += payload
        if len(stream.unread) < stream.needed_bytes:
            return []
        payload, stream.unread = bytes(stream.unread), None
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
        stream.unread, stream.needed_bytes = bytearray(payload[at:]), needed
    return messages
