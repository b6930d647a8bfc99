"""Fast encoding of whole binary messages as frames (RFC 6455). Nearly all messages are of this kind.

A small message takes 4 µs from one side to the other, including two system calls. With the general code of
`websockets`, it takes 8 µs.
"""

from __future__ import annotations

import os
import struct
from typing import Final

from coord.runtime import forks
from coord.transport.websocket import library

BINARY: Final = 0x82
"""The first byte of a frame with a whole binary message."""
_CLOSE: Final = b"\x88"
MASKED: Final = 0x80
"""A bit of the second byte: the payload is masked."""
LENGTH_16: Final = 126
LENGTH_64: Final = 127
"""Values of the second byte: the length follows in 16 or 64 bits."""
MASK_BYTES: Final = 4
_REASON_BYTES_MAX: Final = 123
"""A control frame has up to 125 bytes, and the first two of a close frame are its code (RFC 6455 §5.5)."""

_MASKS_AT_ONCE: Final = 1024
_HEADS: Final = tuple(bytes((BINARY, length)) for length in range(LENGTH_16))
_MASKED_HEADS: Final = tuple(bytes((BINARY, MASKED | length)) for length in range(LENGTH_16))
_masks: list[bytes] = []

# Two processes must not use the same masks.
forks.after_fork(_masks.clear)


def new_mask() -> bytes:
    """Return four unpredictable bytes (RFC 6455 §5.3). They are used once."""
    if not _masks:
        pool = os.urandom(MASK_BYTES * _MASKS_AT_ONCE)
        _masks.extend([pool[at : at + MASK_BYTES] for at in range(0, len(pool), MASK_BYTES)])
    return _masks.pop()


def binary_frame(message: bytes) -> bytes:
    """Return a server's frame with `message`."""
    length = len(message)
    if length < LENGTH_16:
        return _HEADS[length] + message
    if length < 0x10000:
        return struct.pack("!BBH", BINARY, LENGTH_16, length) + message
    return long_frame_head(length) + message


def long_frame_head(length: int) -> bytes:
    """Return the head of a server's frame with a message of 64 KiB or more."""
    return struct.pack("!BBQ", BINARY, LENGTH_64, length)


def masked_binary_frame(message: bytes) -> bytes:
    """Return a client's frame with `message`."""
    length = len(message)
    mask = _masks.pop() if _masks else new_mask()
    if length < LENGTH_16:
        head = _MASKED_HEADS[length]
    elif length < 0x10000:
        head = struct.pack("!BBH", BINARY, MASKED | LENGTH_16, length)
    else:
        head = struct.pack("!BBQ", BINARY, MASKED | LENGTH_64, length)
    return b"".join((head, mask, library.apply_mask(message, mask)))


def close_reason(text: str) -> str:
    """Return as much of `text` as fits into a close frame, without cutting a character."""
    return text.encode("utf-8", "replace")[:_REASON_BYTES_MAX].decode("utf-8", "ignore")


def close_frame(code: int, reason: str, *, is_masked: bool) -> bytes:
    """Return the frame that closes a link (RFC 6455 §5.5.1)."""
    frame = masked_binary_frame if is_masked else binary_frame
    return _CLOSE + frame(code.to_bytes(2) + close_reason(reason).encode())[1:]


def frame_size(data: bytes | bytearray, start: int) -> tuple[int, int]:
    """Return the size of the head without its mask, and of the payload, of the frame at `start`.

    The size of the head is 0 if the head is incomplete.
    """
    left = len(data) - start
    if left < 2:
        return 0, 0
    length = data[start + 1] & ~MASKED
    if length < LENGTH_16:
        return 2, length
    if length == LENGTH_16:
        return (4, int.from_bytes(data[start + 2 : start + 4], "big")) if left >= 4 else (0, 0)
    return (10, int.from_bytes(data[start + 2 : start + 10], "big")) if left >= 10 else (0, 0)
