"""Converts between the rows of etcd's `key` bucket and coord's records. Both store each change under its revision."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from struct import Struct
from typing import Final

from coord.codec import array_head, decode_trusted
from coord.errors import DecodeError
from coord.etcd.encoding.pairs import write_records
from coord.etcd.encoding.protobuf import read
from coord.etcd.encoding.varint import varint
from coord.mvcc.records import encode_record, encode_tombstone

_ROW: Final = Struct(">QcQ")
"""The key of a row in etcd's `key` bucket: `(revision, '_', sub-revision)`. A tombstone's key has an extra `t` at the
end."""
ROW_BYTES: Final = _ROW.size
_DELETE: Final = b"t"

_KEY = 0x0A
_CREATE = 0x10
_MOD = 0x18
_VERSION = 0x20
_VALUE = 0x2A
_LEASE = 0x30
"""These six constants are the protobuf tags of the fields of a `KeyValue`."""


def read_row_key(row: bytes) -> tuple[int, int, bool]:
    """Parse a key of etcd's `key` bucket into `(revision, sub-revision, is_delete)`. Raises `DecodeError`."""
    if len(row) < ROW_BYTES or row[ROW_BYTES:] not in (b"", _DELETE):
        raise DecodeError(f"{row[:64]!r} is not a valid revision key")
    revision, _, sub = _ROW.unpack_from(row)
    if revision >> 63 or sub >> 32:
        raise DecodeError(f"{row!r} is not a valid revision key")
    return revision, sub, len(row) > ROW_BYTES


def row_key(revision: int, sub: int) -> bytes:
    """Return the key under which etcd's `key` bucket stores the change `(revision, sub)`."""
    return _ROW.pack(revision, b"_", sub)


def record_of(row: bytes, value: bytes) -> tuple[int, bytes]:
    """Convert the key `row` and the `value` of an entry in etcd's `key` bucket to coord's storage format.

    Return the position `revision << 32 | sub-revision` and the encoded record. Raises `DecodeError`.
    """
    revision, sub, is_delete = read_row_key(row)
    try:
        key, create, version, lease, content = read_key_value(value)
    except DecodeError as error:
        raise DecodeError(f"revision {revision}: {error}") from error
    if is_delete:
        return revision << 32 | sub, encode_tombstone(key, revision)
    return revision << 32 | sub, encode_record(key, create, revision, version, lease, content)


def rows_of(keys: Sequence[bytes], records: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Convert stored coord records to rows of etcd's `key` bucket."""
    decoded = decode_trusted(b"".join((array_head(len(records)), *records)))
    for stored, (key, _, _, version, _, _), pair in zip(keys, decoded, write_records(decoded), strict=True):
        # Build the same bytes as `row_key` would. coord's storage key has a 4-byte sub-revision, so pad it to etcd's 8
        # bytes.
        row = stored[:8] + b"_\0\0\0\0" + stored[8:]
        yield (row, pair) if version else (row + _DELETE, b"\x0a" + varint(len(key)) + key)


def read_key_value(data: bytes) -> tuple[bytes, int, int, int, bytes]:
    """Decode an etcd `KeyValue` into `(key, create revision, version, lease, value)`.

    This hand-written decoder takes a tenth of the time of `protobuf.read`, which matters for files with millions of
    rows.
    """
    key = content = b""
    create = version = lease = place = 0
    end = len(data)
    try:
        while place < end:
            tag = data[place]
            number = data[place + 1]
            place += 2
            if number >= 0x80:
                number &= 0x7F
                shift = 7
                while (byte := data[place]) >= 0x80:
                    number |= (byte & 0x7F) << shift
                    shift += 7
                    if shift > 63:
                        raise DecodeError("a number in a KeyValue record has more than 64 bits")
                    place += 1
                number |= byte << shift
                place += 1
            if tag == _KEY:
                key = data[place : place + number]
                place += number
            elif tag == _VALUE:
                content = data[place : place + number]
                place += number
            elif tag == _CREATE:
                create = number
            elif tag == _VERSION:
                version = number
            elif tag == _LEASE:
                lease = number
            elif tag != _MOD:
                key, create, _, version, content, lease = read("KeyValue", data)
                break
    except IndexError:
        raise DecodeError("a KeyValue record is truncated") from None
    if place > end:
        raise DecodeError("a KeyValue record is truncated")
    return key, create, version, lease, content
