"""Encodes protobuf's variable-length integers (varints)."""

from __future__ import annotations

from typing import Final

_UINT64: Final = 1 << 64
TAGGED_MAX: Final = 1_024
"""How many numbers one `Tagged` remembers."""


def varint(value: int) -> bytes:
    """Encode an integer as a protobuf varint. A negative integer takes ten bytes."""
    if 0 <= value < 0x80:
        return _SMALL[value]
    # Fast paths without a loop for varints of two or three bytes, which cover most revisions and lengths.
    if 0 <= value < 0x4000:
        return (value << 8 & 0x7F00 | 0x8000 | value >> 7).to_bytes(2)
    if 0 <= value < 0x200000:
        return (value << 16 & 0x7F0000 | value << 1 & 0x7F00 | 0x808000 | value >> 14).to_bytes(3)
    value &= _UINT64 - 1
    parts = bytearray()
    while value >= 0x80:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    parts.append(value)
    return bytes(parts)


_SMALL: Final = tuple(bytes((value,)) for value in range(0x80))


class Tagged(dict[int, bytes]):
    """Maps a number to a field's tag followed by that number, which is the field's value or length.

    Lengths, versions and leases repeat among records, and a lookup is several times as fast as encoding them again.
    0 maps to no bytes, because protobuf leaves out empty fields.
    """

    __slots__ = ("_tag",)

    def __init__(self, tag: bytes) -> None:
        self._tag = tag

    def __missing__(self, number: int) -> bytes:
        if len(self) >= TAGGED_MAX:
            self.clear()
        self[number] = encoded = self._tag + varint(number) if number else b""
        return encoded
