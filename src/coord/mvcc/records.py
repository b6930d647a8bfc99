"""Encodes and decodes records. A record is one version of one key, as the CBOR of coord.cddl's `key-value`.

The same bytes are stored and sent to clients. The record of a delete has 0 as its version, create revision and lease,
and an empty value.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from coord.codec import bytes_head, decode_trusted, uint

_REVISIONS: Final = Struct(">BIBI")
_REVISIONS_EARLY: Final = Struct(">BHBI")
_VERSIONS: Final = tuple(uint(version) + b"\0" for version in range(1024))
"""A lookup table with the CBOR of each small version number, followed by that of lease 0."""
_HEADS: Final = tuple(b"\x86" + bytes_head(length) for length in range(256))

Fields = tuple[bytes, int, int, int, int, bytes]
"""`(key, create_revision, mod_revision, version, lease, value)`."""
KEY: Final = 0
VALUE: Final = 5


def encode_record(key: bytes, create: int, mod: int, version: int, lease: int, value: bytes) -> bytes:
    """Encode a key-value record. The result equals that of `codec.encode`, but takes a fifth of the time."""
    # Most revisions are between 2¹⁶ and 2³², where CBOR uses a marker byte and four bytes. The later branches pack that
    # case directly.
    if not 0x10000 <= mod < 0x100000000 or create < 0x100:
        revisions = uint(create) + uint(mod)
    elif create < 0x10000:
        revisions = _REVISIONS_EARLY.pack(0x19, create, 0x1A, mod)
    else:
        revisions = _REVISIONS.pack(0x1A, create, 0x1A, mod)
    length = len(key)
    return b"".join(
        (
            _HEADS[length] if length < 256 else b"\x86" + bytes_head(length),
            key,
            revisions,
            _VERSIONS[version] if version < 1024 and not lease else uint(version) + uint(lease),
            bytes_head(len(value)),
            value,
        )
    )


def encode_tombstone(key: bytes, mod: int) -> bytes:
    """Return the record of a delete."""
    return b"".join((b"\x86", bytes_head(len(key)), key, b"\0", uint(mod), b"\0\0\x40"))


def decode_record(record: bytes) -> Fields:
    """Decode a record into its fields. The bytes are trusted, so they must have been encoded by a node."""
    fields: Fields = tuple(decode_trusted(record))
    return fields
