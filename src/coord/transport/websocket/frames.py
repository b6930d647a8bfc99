"""Fast encoding of WebSocket frames (RFC 6455) for unfragmented binary messages, which nearly all messages are.

A small message takes 4 µs from one side to the other, including two system calls. With the general code of
`websockets`, it takes 8 µs.
"""

from __future__ import annotations

import os
import struct
from typing import Final

from coord.system import forks
from coord.transport.websocket import masking

BINARY: Final = 0x82
"""The first byte of a frame with a whole binary message."""
FIRST_FRAGMENT: Final = 0x02
MIDDLE_FRAGMENT: Final = 0x00
LAST_FRAGMENT: Final = 0x80
"""The first bytes of the frames of a binary message that is split into fragments (RFC 6455 §5.4)."""
_CLOSE: Final = b"\x88"
MASKED: Final = 0x80
"""The bit in a frame's second byte that says that the payload is masked."""
LENGTH_16: Final = 126
LENGTH_64: Final = 127
"""This value in a frame's second byte means that a 64-bit payload length follows. `LENGTH_16` means a 16-bit length."""
MASK_BYTES: Final = 4
_REASON_BYTES_MAX: Final = 123
"""The longest reason in a close frame: a control frame has at most 125 bytes, and the close code takes two (RFC 6455
§5.5)."""

_MASKS_AT_ONCE: Final = 1024
_HEADS: Final = tuple(bytes((BINARY, length)) for length in range(LENGTH_16))
_MASKED_HEADS: Final = tuple(bytes((BINARY, MASKED | length)) for length in range(LENGTH_16))
_masks: list[bytes] = []

# A forked child must not reuse the random masks that its parent has pre-generated.
forks.after_fork(_masks.clear)


def new_mask() -> bytes:
    """Return a fresh, unpredictable four-byte masking key for one frame (RFC 6455 §5.3)."""
    if not _masks:
        pool = os.urandom(MASK_BYTES * _MASKS_AT_ONCE)
        _masks.extend([pool[at : at + MASK_BYTES] for at in range(0, len(pool), MASK_BYTES)])
    return _masks.pop()


def binary_frame(message: bytes) -> bytes:
    """Return `message` as an unmasked binary frame, as a server sends it."""
    length = len(message)
    if length < LENGTH_16:
        return _HEADS[length] + message
    if length < 0x10000:
        return struct.pack("!BBH", BINARY, LENGTH_16, length) + message
    return long_frame_head(length) + message


def long_frame_head(length: int) -> bytes:
    """Return the header of an unmasked binary frame for a message of 64 KiB or more."""
    return struct.pack("!BBQ", BINARY, LENGTH_64, length)


def masked_binary_frame(message: bytes) -> bytes:
    """Return `message` as a masked binary frame, as a client sends it."""
    length = len(message)
    mask = _masks.pop() if _masks else new_mask()
    if length < LENGTH_16:
        head = _MASKED_HEADS[length]
    elif length < 0x10000:
        head = struct.pack("!BBH", BINARY, MASKED | LENGTH_16, length)
    else:
        head = struct.pack("!BBQ", BINARY, MASKED | LENGTH_64, length)
    return b"".join((head, mask, masking.apply_mask(message, mask)))


def close_reason(text: str) -> str:
    """Return as much of `text` as fits into a close frame, without cutting a character."""
    return text.encode("utf-8", "replace")[:_REASON_BYTES_MAX].decode("utf-8", "ignore")


def close_frame(code: int, reason: str, *, is_masked: bool) -> bytes:
    """Return the frame that closes a link (RFC 6455 §5.5.1)."""
    frame = masked_binary_frame if is_masked else binary_frame
    return _CLOSE + frame(code.to_bytes(2) + close_reason(reason).encode())[1:]


def frame_size(data: bytes | bytearray, start: int) -> tuple[int, int]:
    """Return the header size (without the masking key) and the payload size of the frame at offset `start`.

    Both are 0 if the header has not fully arrived yet.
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
