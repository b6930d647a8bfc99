"""Protobuf's integers."""

from __future__ import annotations

from typing import Final

_UINT64: Final = 1 << 64


def varint(value: int) -> bytes:
    """Return an encoded integer. A negative one takes ten bytes."""
    if 0 <= value < 0x80:
        return _SMALL[value]
    # Most revisions and lengths, without a loop.
    if 0 <= value < 0x4000:
        return bytes((value & 0x7F | 0x80, value >> 7))
    if 0 <= value < 0x200000:
        return bytes((value & 0x7F | 0x80, value >> 7 & 0x7F | 0x80, value >> 14))
    value &= _UINT64 - 1
    parts = bytearray()
    while value >= 0x80:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    parts.append(value)
    return bytes(parts)


_SMALL: Final = tuple(bytes((value,)) for value in range(0x80))
