"""The bytes in the store: keys, checksums and versions. See `docs/internals/data_layout.md`.

LMDB has no checksums, so each value has one. It covers the key too. Otherwise a lost or misdirected page could return
the intact value of another key.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from struct import pack as struct_pack
from typing import Final

from crc32c import crc32c

from coord.errors import DamageError
from coord.mvcc.backend import Table

STORE_FORMAT: Final = 1
"""Increased when the format below changes. An older release refuses a newer store."""

RECORDS: Final = "records"
OWN: Final = "store"
"""The store's own database, with facts about the store itself."""
DATABASES: Final = (RECORDS, *(table.value for table in Table), OWN)
CONTENT: Final = DATABASES[:-1]
"""The databases that a snapshot contains."""

APPLIED_KEY: Final = b"applied"
FORMAT_KEY: Final = b"format"

RECORD_KEY: Final = Struct(">QI")
CHECKSUM: Final = Struct(">I")
CHECKSUM_BYTES: Final = CHECKSUM.size
_CHECKSUM: Final = slice(CHECKSUM_BYTES)
_VALUE: Final = slice(CHECKSUM_BYTES, None)
_APPLIED: Final = Struct(">QQ")
_FORMAT: Final = Struct(">I")

REMEDY: Final = (
    "this member's data is damaged: keep a copy of its data directory, then remove the member and add it "
    "again with an empty one, but only while the others have a leader (a single node: restore a backup)"
)


def seal_value(key: bytes, value: bytes) -> bytes:
    """Return a value as it is stored."""
    return CHECKSUM.pack(crc32c(value, crc32c(key))) + value


def open_value(name: str, key: bytes, stored: bytes) -> bytes:
    """Return the value stored under a key. Raises `DamageError` if it was changed, or belongs to another key."""
    value = stored[CHECKSUM_BYTES:]
    if len(stored) < CHECKSUM_BYTES or crc32c(value, crc32c(key)) != CHECKSUM.unpack_from(stored)[0]:
        raise damage(name, key)
    return value


def check_values(name: str, keys: Sequence[bytes], stored: Sequence[bytes | memoryview]) -> None:
    """Raise `DamageError` for the first damaged value. This takes a third of the time of `open_value` for each."""
    _check(name, keys, stored, [one[_VALUE] for one in stored])


def open_values(name: str, keys: Sequence[bytes], stored: Sequence[bytes | memoryview]) -> list[bytes]:
    """Check values, and return them. From views, each is copied only once."""
    values = [bytes(one[_VALUE]) for one in stored]
    _check(name, keys, stored, values)
    return values


def _check(
    name: str, keys: Sequence[bytes], stored: Sequence[bytes | memoryview], values: Sequence[bytes | memoryview]
) -> None:
    sums = struct_pack(f">{len(keys)}I", *map(crc32c, values, map(crc32c, keys)))
    # One comparison for all checksums. A value that is too short for a checksum makes the joined bytes shorter.
    if sums != b"".join([one[_CHECKSUM] for one in stored]):
        for key, one in zip(keys, stored, strict=True):
            open_value(name, key, bytes(one))


def damage(name: str, key: bytes) -> DamageError:
    """Return the error for a damaged value."""
    is_record = name == RECORDS and len(key) == RECORD_KEY.size
    where = "record {}.{}".format(*RECORD_KEY.unpack(key)) if is_record else f"row {key[:64]!r}"
    return DamageError(f"store database {name}: the checksum of {where} is wrong; {REMEDY}")


def check_count(name: str, found: int, written: int) -> None:
    """Raise `DamageError` unless all pairs of a database were found. No checksum covers a page's list of its pairs."""
    if found != written:
        raise DamageError(f"store database {name}: {found} entries can be read, but it should have {written}; {REMEDY}")


def disorder(name: str) -> DamageError:
    """Return the error for a page that lists one pair in the place of another."""
    return DamageError(f"store database {name}: its keys are out of order; {REMEDY}")


def missing(key: int) -> DamageError:
    """Return the error for a record that is in the key index, but not in the store."""
    return DamageError(f"the store lacks record {key >> 32}.{key & 0xFFFFFFFF}, which is in its index; {REMEDY}")


def stored_records(records: Sequence[tuple[int, bytes]]) -> tuple[list[bytes], list[bytes]]:
    """Return the stored keys and values of records."""
    pack = CHECKSUM.pack
    keys = [key.to_bytes(12, "big") for key, _ in records]
    return keys, [pack(crc32c(record, crc32c(key))) + record for key, (_, record) in zip(keys, records, strict=True)]


def pack_applied(index: int, term: int) -> bytes:
    """Return the stored form of the applied index and term."""
    return seal_value(APPLIED_KEY, _APPLIED.pack(index, term))


def unpack_applied(stored: bytes | None) -> tuple[int, int]:
    """Return `(index, term)`, or `(0, 0)` if nothing was applied yet."""
    if stored is None:
        return 0, 0
    index, term = _APPLIED.unpack(open_value(OWN, APPLIED_KEY, stored))
    return index, term


def pack_format() -> bytes:
    """Return the stored form of this release's format."""
    return seal_value(FORMAT_KEY, _FORMAT.pack(STORE_FORMAT))


def unpack_format(stored: bytes) -> int:
    """Return the format of a store."""
    version: int = _FORMAT.unpack(open_value(OWN, FORMAT_KEY, stored))[0]
    return version
