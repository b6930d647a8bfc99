"""CBOR encoding and decoding (RFC 8949). All coord protocols and files use it.

coord sends deterministic CBOR: definite lengths, shortest heads, arrays only. It accepts any encoding with definite
lengths and without tags. No other module uses the CBOR library.

Records and events are encoded once, and copied into the frames that carry them. The `*_head` functions make the heads.
"""

from __future__ import annotations

from typing import Any, Final

import cbor2

from coord.errors import DecodeError
from coord.limits import CBOR_DEPTH_MAX, CBOR_ITEMS_MAX, CBOR_SCAN_FROM_BYTES

encode = cbor2.dumps
"""Encode ints, bytes, str, bool, None, and lists or tuples of them. Other types are wrong: a memoryview would become an
array of integers, and unlimited nesting would crash the process."""

decode_trusted = cbor2.loads
"""Decode what a node encoded itself, after its checksum was verified. This takes half the time of `decode`."""
NotCbor = cbor2.CBORError
"""What `decode_trusted` raises for other bytes."""

NULL: Final = b"\xf6"

_SENTINEL: Final = b"\x4bcoord.bytes"
_SENTINEL_VALUE: Final = b"coord.bytes"


def _refuse_tag(*_: Any) -> Any:
    raise ValueError("tags are not part of the protocol")


_TAGS: Final = dict.fromkeys((*range(60), 100, 256, 258, 260, 261, 1004, 1040, 43000, 55799), _refuse_tag)


def decode(data: bytes, *, is_counted: bool = True) -> Any:
    """Return the one item in `data`.

    Raises `DecodeError` for an indefinite length, a tag, a duplicate map key, invalid UTF-8, or bytes after the item.
    It also limits the nesting (`CBOR_DEPTH_MAX`) and the number of items (`CBOR_ITEMS_MAX`). Clients set `is_counted`
    to False. They limit answers in bytes, and can ask for many items.
    """
    if is_counted and len(data) > CBOR_SCAN_FROM_BYTES:
        count_items(data)
    # `loads` ignores bytes after the item. Here, the item is the first of an array, and the known second one shows that
    # nothing follows.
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
        raise DecodeError("malformed CBOR: bytes follow the item")
    return pair[0]


def head_at(data: bytes, offset: int) -> tuple[int, int]:
    """Return the number in the head of the item at `offset`, which is its value or length, and the end of the head."""
    info = data[offset] & 31
    if info < 24:
        return info, offset + 1
    end = offset + 1 + (1 << (info - 24))
    return int.from_bytes(data[offset + 1 : end], "big"), end


def count_items(data: bytes) -> int:
    """Return how many items `data` has, without decoding them.

    A frame of a megabyte can hold a million empty arrays. Their objects would take half a second and 60 MB. Raises
    `DecodeError` if there are more than `CBOR_ITEMS_MAX`, or if `data` is cut off. It refuses maps, which no message
    has: with keys of equal hashes, decoding one takes minutes.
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
        raise DecodeError("malformed CBOR: cut off")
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
