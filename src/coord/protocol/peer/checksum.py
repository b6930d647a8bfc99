"""The checksum at the end of a frame between members (peer.cddl).

TCP's own checksum is weak, and a proxy recomputes it. So without TLS, a flipped bit could reach the log of one member.
"""

from __future__ import annotations

from typing import Any, Final

from crc32c import crc32c

from coord.codec import array_head, bytes_head, encode
from coord.errors import DecodeError

_SIZE_BYTES: Final = 4
_HEAD: Final = bytes_head(_SIZE_BYTES)
_EMPTY_ARRAY: Final = 0x80
_RESIDUE: Final = 0x48674BC7
"""The constant CRC32C of any bytes that end with their own CRC32C. Comparing with it verifies a whole frame without
copying the part before the checksum."""


def join_with_checksum(parts: list[bytes]) -> bytes:
    """Append a checksum to the encoded parts of a frame, and join them.

    The length in the frame's array header must already include the checksum as an item.
    """
    parts.append(_HEAD)
    checksum = 0
    for part in parts:
        checksum = crc32c(part, checksum)
    parts.append(checksum.to_bytes(_SIZE_BYTES, "little"))
    return b"".join(parts)


def encode_with_checksum(items: list[Any]) -> bytes:
    """Return a frame of the items and their checksum."""
    return join_with_checksum([array_head(len(items) + 1), *map(encode, items)])


def verify_checksum(data: bytes, position: int) -> None:
    """Raise `DecodeError` if a frame's last item is at index `position`, and is not the correct checksum.

    `position` must be below 23, so that the array header is one byte. A frame with a different number of items comes
    from another release, and is not verified. If damage has changed the number of items, the frame fails to decode
    anyway.
    """
    if data[0] == _EMPTY_ARRAY + position + 1 and crc32c(data) != _RESIDUE:
        raise DecodeError(
            "a message from another member has a wrong checksum, so it was corrupted on the way: check the network and "
            "the memory of both hosts"
        )
