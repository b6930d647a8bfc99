"""CBOR encoding and decoding (RFC 8949). All coord protocols and files use it.

coord sends deterministic CBOR: definite lengths, shortest heads, and arrays instead of maps. It accepts other encodings
too, if they have definite lengths and no tags. No other module uses the CBOR library.

Records and events are encoded only once, and their bytes are copied into each frame that carries them. The `*_head`
functions produce the CBOR headers that are needed to assemble such a frame from encoded parts.
"""

from __future__ import annotations

from typing import Any, Final

import cbor2

from coord.errors import DecodeError
from coord.limits import CBOR_DEPTH_MAX, CBOR_ITEMS_MAX, CBOR_SCAN_FROM_BYTES

encode = cbor2.dumps
"""Encode ints, bytes, str, bool, None, and lists or tuples of them. Callers must not pass anything else: a memoryview
would be encoded as an array of integers, and unlimited nesting would crash the process."""

decode_trusted = cbor2.loads
"""Decode, without safety checks, bytes that a node encoded itself: in this process, or in stored data whose checksum
has been verified. This takes half the time of `decode`."""
NotCbor = cbor2.CBORError
"""The exception that `decode_trusted` raises for bytes that are not valid CBOR."""

NULL: Final = b"\xf6"

_SENTINEL: Final = b"\x4bcoord.bytes"
_SENTINEL_VALUE: Final = b"coord.bytes"


def _refuse_tag(*_: Any) -> Any:
    raise ValueError("CBOR tags are not part of the protocol")


_TAGS: Final = dict.fromkeys((*range(60), 100, 256, 258, 260, 261, 1004, 1040, 43000, 55799), _refuse_tag)


def decode(data: bytes, *, is_counted: bool = True) -> Any:
    """Decode untrusted bytes that hold exactly one CBOR item, and return that item.

    Raises `DecodeError` for an indefinite length, a tag, a duplicate map key, invalid UTF-8, or bytes after the item.
    It also limits the nesting (`CBOR_DEPTH_MAX`) and, if `is_counted` is True, the number of items (`CBOR_ITEMS_MAX`).
    Clients pass False, because a valid response can have more items than that, and they already limit its size in
    bytes.
    """
    if is_counted and len(data) > CBOR_SCAN_FROM_BYTES:
        count_items(data)
    # `cbor2.loads` silently ignores trailing bytes. To detect them, decode a two-element array that consists of `data`
    # and a known sentinel. If the second element is not the sentinel, extra bytes followed the item.
    try:
        pair = cbor2.loads(
            b"".join((b"\x82", data, _SENTINEL)),
            max_depth=CBOR_DEPTH_MAX + 1,
            allow_indefinite=False,
            allow_duplicate_keys=False,
            semantic_decoders=_TAGS,
            tag_hook=_refuse_tag,
        )
    except (cbor2.CBORError, ValueError, TypeError, RecursionError, OverflowError, MemoryError) as error:
        raise DecodeError(f"malformed CBOR: {error}") from error
    if pair[1] != _SENTINEL_VALUE:
        raise DecodeError("malformed CBOR: unexpected bytes after the end of the message")
    return pair[0]


def head_at(data: bytes, offset: int) -> tuple[int, int]:
    """Parse the CBOR header at `offset`, and return the value or length that it holds and the offset after it."""
    info = data[offset] & 31
    if info < 24:
        return info, offset + 1
    end = offset + 1 + (1 << (info - 24))
    return int.from_bytes(data[offset + 1 : end], "big"), end


def count_items(data: bytes) -> int:
    """Return how many CBOR items `data` has, without decoding them.

    This protects a node from hostile input: a frame of one megabyte can hold a million empty arrays, and decoding them
    would take half a second and 60 MB. Raises `DecodeError` if there are more than `CBOR_ITEMS_MAX` items, or if `data`
    is truncated. Maps are refused too. No message uses them, and a map with colliding key hashes takes minutes to
    decode.
    """
    position = 0
    items = 0
    end = len(data)
    while position < end:
        items += 1
        if items > CBOR_ITEMS_MAX:
            raise DecodeError(f"malformed CBOR: more than {CBOR_ITEMS_MAX} items in one message")
        head = data[position]
        position += 1
        info = head & 31
        if info < 24:
            value = info
        elif info < 28:
            size = 1 << (info - 24)
            value = int.from_bytes(data[position : position + size], "big")
            position += size
        else:
            raise DecodeError("malformed CBOR: indefinite lengths are not part of the protocol")
        if 0x40 <= head < 0x80:
            position += value
        elif 0xA0 <= head < 0xC0:
            raise DecodeError("malformed CBOR: maps are not part of the protocol")
    if position != end:
        raise DecodeError("malformed CBOR: the message is truncated or has trailing bytes")
    return items


def _head(major: int, value: int) -> bytes:
    if value < 24:
        return bytes((major | value,))
    if value < 0x100:
        return bytes((major | 24, value))
    if value < 0x10000:
        return bytes((major | 25,)) + value.to_bytes(2, "big")
    if value < 0x100000000:
        return bytes((major | 26,)) + value.to_bytes(4, "big")
    return bytes((major | 27,)) + value.to_bytes(8, "big")


_ARRAY_HEADS: Final = tuple(_head(0x80, length) for length in range(256))
_BYTES_HEADS: Final = tuple(_head(0x40, length) for length in range(1024))
_UINTS: Final = tuple(_head(0, value) for value in range(1024))


def array_head(length: int) -> bytes:
    """Return the head of an array. The caller appends its `length` encoded items."""
    return _ARRAY_HEADS[length] if length < 256 else _head(0x80, length)


def bytes_head(length: int) -> bytes:
    """Return the head of a byte string. The caller appends its `length` bytes."""
    return _BYTES_HEADS[length] if length < 1024 else _head(0x40, length)


def uint(value: int) -> bytes:
    """Return an encoded non-negative integer."""
    if value < 1024:
        return _UINTS[value]
    if value < 0x10000:
        return b"\x19" + value.to_bytes(2, "big")
    if value < 0x100000000:
        return b"\x1a" + value.to_bytes(4, "big")
    return b"\x1b" + value.to_bytes(8, "big")
