"""HTTP/2 frames (RFC 9113 §4 and §6): their codes, and the frames that a server sends."""

from __future__ import annotations

import struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The connection preface that every HTTP/2 client sends first (RFC 9113 §3.4)."""

DATA: Final = 0x0
HEADERS: Final = 0x1
PRIORITY: Final = 0x2
RST_STREAM: Final = 0x3
SETTINGS: Final = 0x4
PUSH_PROMISE: Final = 0x5
PING: Final = 0x6
GOAWAY: Final = 0x7
WINDOW_UPDATE: Final = 0x8
CONTINUATION: Final = 0x9

END_STREAM: Final = 0x01
ACK: Final = 0x01
"""The flag that acknowledges a SETTINGS or PING frame. It uses the same bit as `END_STREAM` does in other frames."""
END_HEADERS: Final = 0x04
PADDED: Final = 0x08
WITH_PRIORITY: Final = 0x20

NO_ERROR: Final = 0x0
PROTOCOL_ERROR: Final = 0x1
INTERNAL_ERROR: Final = 0x2
FLOW_CONTROL_ERROR: Final = 0x3
STREAM_CLOSED: Final = 0x5
FRAME_SIZE_ERROR: Final = 0x6
REFUSED_STREAM: Final = 0x7
"""The error code for a stream that the server has not processed at all. gRPC clients retry such a call
automatically."""
COMPRESSION_ERROR: Final = 0x9
ENHANCE_YOUR_CALM: Final = 0xB

SETTING_HEADER_TABLE_BYTES: Final = 0x1
SETTING_PUSH: Final = 0x2
SETTING_STREAMS_MAX: Final = 0x3
SETTING_WINDOW_BYTES: Final = 0x4
SETTING_FRAME_BYTES_MAX: Final = 0x5
SETTING_HEADER_LIST_BYTES_MAX: Final = 0x6

HEAD_BYTES: Final = 9
FRAME_BYTES_MAX: Final = 16_384
"""HTTP/2's default limit on the payload of a frame. This server never announces a higher limit."""
WINDOW_BYTES_DEFAULT: Final = 65_535
WINDOW_BYTES_MAX: Final = 2**31 - 1
SETTING_BOUNDS: Final = {
    SETTING_PUSH: (0, 1),
    SETTING_WINDOW_BYTES: (0, WINDOW_BYTES_MAX),
    SETTING_FRAME_BYTES_MAX: (FRAME_BYTES_MAX, 2**24 - 1),
}
"""The lowest and highest valid values for a client's SETTINGS. Settings that are not listed may have any value."""
STREAM_BITS: Final = 0x7FFF_FFFF
HEADER_TABLE_BYTES: Final = 4_096
"""The default size of a header table (RFC 7541 §4.2)."""

_HEAD: Final = struct.Struct("!HBBBL")
"""The 9-byte frame header: the 24-bit payload length (as two high bytes and one low byte), type, flags and stream
id."""
unpack_head: Final = _HEAD.unpack_from
unpack_settings: Final = struct.Struct("!HL").iter_unpack
_WORD: Final = struct.Struct("!L")


class ConnectionFault(Exception):
    """The client broke the protocol in a way that ends its connection."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.code = code
        self.reason = reason


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """Return an encoded frame: the 9-byte header followed by `payload`."""
    size = len(payload)
    return _HEAD.pack(size >> 8, size & 0xFF, kind, flags, stream) + payload


def settings(values: dict[int, int]) -> bytes:
    """Return a SETTINGS frame."""
    return frame(SETTINGS, 0, 0, b"".join(struct.pack("!HL", name, value) for name, value in values.items()))


def window_update(stream: int, size: int) -> bytes:
    """Return a frame that allows the client to send `size` more bytes."""
    return frame(WINDOW_UPDATE, 0, stream, _WORD.pack(size))


def reset(stream: int, code: int) -> bytes:
    """Return an RST_STREAM frame, which aborts `stream` with the error `code`."""
    return frame(RST_STREAM, 0, stream, _WORD.pack(code))


def goaway(last_stream: int, code: int, reason: str) -> bytes:
    """Return a frame that announces the end of the connection. Streams after `last_stream` were not processed."""
    text = reason.encode("utf-8", "replace")[: FRAME_BYTES_MAX // 16]
    return frame(GOAWAY, 0, 0, struct.pack("!LL", last_stream, code) + text)


def word(payload: bytes) -> int:
    """Return the integer in a four-byte payload. Raises `ConnectionFault` if the payload has another size."""
    if len(payload) != _WORD.size:
        raise ConnectionFault(
            FRAME_SIZE_ERROR,
            f"the payload of a RST_STREAM or WINDOW_UPDATE frame must be 4 bytes long, but is {len(payload)}",
        )
    return int.from_bytes(payload, "big")


def depends_on_itself(stream: int, priority: bytes) -> bool:
    """Return True if the priority field makes `stream` depend on itself, which RFC 7540 §5.3.1 forbids."""
    return int.from_bytes(priority[:4], "big") & STREAM_BITS == stream


def without_padding(flags: int, payload: bytes) -> bytes:
    """Return the content of a DATA or HEADERS frame without padding and priority, which are ignored."""
    start = 0
    stop = len(payload)
    if flags & PADDED:
        start = 1
        stop = stop - (payload[0] if payload else 0)
    if flags & WITH_PRIORITY:
        start += 5
    if start > stop:
        raise ConnectionFault(PROTOCOL_ERROR, "the padding of a frame is longer than the frame")
    return payload[start:stop]
