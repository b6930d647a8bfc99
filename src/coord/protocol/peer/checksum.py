"""The checksum at the end of a frame between members (peer.cddl).

TCP's own checksum is weak, and a proxy makes a new one. So without TLS, a flipped bit could reach the log of one
member. Releases before 0.4 send no checksum, and ignore it like any new last item.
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
"""The CRC32C of any bytes that end with their own, so that a frame is checked without a copy."""


def join_with_checksum(parts: list[bytes]) -> bytes:
    """Append the checksum to the parts of a frame, and join them. The head of its array must count the checksum."""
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
    """Raise `DecodeError` if the last item of a frame is at `position`, below 23, and is not its checksum.

    A frame with another number of items is of another release. If that number is what was damaged, it does not decode.
    """
    if data[0] == _EMPTY_ARRAY + position + 1 and crc32c(data) != _RESIDUE:
        raise DecodeError("a frame has a wrong checksum: check the network and the memory of both hosts")
