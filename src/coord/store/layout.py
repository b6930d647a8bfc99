"""The byte layout of the store's keys, checksums and format version. See `docs/internals/data_layout.md`.

LMDB has no checksums, so each stored value carries one. The checksum covers the key too, because otherwise a lost or
misdirected page could return the intact value of another key.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from struct import pack as struct_pack
from typing import Final

from crc32c import crc32c

from coord.errors import DamageError
from coord.mvcc.backend import Table
from coord.remedies import Remedy, advice, joined

STORE_FORMAT: Final = 1
"""Increased when the format below changes. An older release refuses a newer store."""

RECORDS: Final = "records"
OWN: Final = "store"
"""The LMDB database with the store's own metadata: its format version, and the applied index and term."""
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

_REPLACE: Final = advice(
    Remedy.REPLACE_DAMAGED_DATA,
    "keep a copy of its data directory, then remove the member and add it again with an empty data directory, but only "
    "while the other members have a leader (in a single-node cluster, restore a backup instead)",
)


def corrupt_store(found: str) -> DamageError:
    """Return the error for a damaged store: what was found, and what to do."""
    return DamageError(joined(f"{found}; this member's data is corrupt: ", _REPLACE))


def seal_value(key: bytes, value: bytes) -> bytes:
    """Return the stored form of a value: a checksum of key and value, followed by the value."""
    return CHECKSUM.pack(crc32c(value, crc32c(key))) + value


def open_value(name: str, key: bytes, stored: bytes) -> bytes:
    """Verify a stored value's checksum, and return the value without it.

    Raises `DamageError` if the value is corrupt, or belongs to another key.
    """
    value = stored[CHECKSUM_BYTES:]
    if len(stored) < CHECKSUM_BYTES or crc32c(value, crc32c(key)) != CHECKSUM.unpack_from(stored)[0]:
        raise damage(name, key)
    return value


def check_values(name: str, keys: Sequence[bytes], stored: Sequence[bytes | memoryview]) -> None:
    """Verify the checksums of many stored values, and raise `DamageError` for the first that is wrong.

    This takes a third of the time of calling `open_value` for each.
    """
    _check(name, keys, stored, [one[_VALUE] for one in stored])


def open_values(name: str, keys: Sequence[bytes], stored: Sequence[bytes | memoryview]) -> list[bytes]:
    """Verify the checksums of many stored values, and return the values. A memoryview is copied only once."""
    values = [bytes(one[_VALUE]) for one in stored]
    _check(name, keys, stored, values)
    return values


def _check(
    name: str, keys: Sequence[bytes], stored: Sequence[bytes | memoryview], values: Sequence[bytes | memoryview]
) -> None:
    sums = struct_pack(f">{len(keys)}I", *map(crc32c, values, map(crc32c, keys)))
    # Compare all checksums at once, and look for the bad value only if that fails. A value that is too short to hold a
    # checksum fails too, because it makes the joined bytes shorter.
    if sums != b"".join([one[_CHECKSUM] for one in stored]):
        for key, one in zip(keys, stored, strict=True):
            open_value(name, key, bytes(one))


def damage(name: str, key: bytes) -> DamageError:
    """Return the error for a damaged value."""
    is_record = name == RECORDS and len(key) == RECORD_KEY.size
    where = "record {}.{}".format(*RECORD_KEY.unpack(key)) if is_record else f"row {key[:64]!r}"
    return corrupt_store(f"store database {name}: the checksum of {where} is wrong")


def check_count(name: str, found: int, written: int) -> None:
    """Raise `DamageError` if the number of pairs read from a database differs from the number it should have.

    Checksums cannot detect a lost pair, because none of them covers an LMDB page's list of pairs.
    """
    if found != written:
        raise corrupt_store(f"store database {name}: {found} entries can be read, but it should have {written}")


def disorder(name: str) -> DamageError:
    """Return the error for a database whose keys are out of order, which means that an LMDB page is damaged."""
    return corrupt_store(f"store database {name}: its keys are out of order")


def missing(key: int) -> DamageError:
    """Return the error for a record that is in the key index, but not in the store."""
    return corrupt_store(
        f"the store is missing record {key >> 32}.{key & 0xFFFFFFFF}, although its key index refers to it"
    )


def stored_records(records: Sequence[tuple[int, bytes]]) -> tuple[list[bytes], list[bytes]]:
    """Convert `(position, record)` pairs to their stored form.

    Return a list of 12-byte keys, and a list of values with their checksums.
    """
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
