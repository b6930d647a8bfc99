"""The interface between the state machine and its storage.

The store package implements it with LMDB, and the simulators in memory. All changes between two `seal` calls become
durable in one transaction (S6).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from typing import Protocol

from coord.errors import DamageError

Position = tuple[int, int]
"""`(revision, sub)` of a record. `sub` counts the changes within a revision from 0."""


class Table(StrEnum):
    """The tables for replicated state other than key-value records.

    Their rows have no history: a change replaces them.
    """

    META = "meta"
    LEASES = "leases"
    CLIENTS = "clients"
    ALARMS = "alarms"
    MEMBERS = "members"
    AUTH = "auth"
    IMPORTS = "imports"
    TIMES = "times"
    QUOTAS = "quotas"
    KINDS = "kinds"


def join_ends(records: Sequence[bytes | memoryview], heads: Sequence[bytes], sizes: Sequence[int]) -> bytes:
    """Concatenate each of `heads` with the last `size` bytes of its record. Backends use this for `join_ends`."""
    parts: list[bytes | memoryview] = [b""] * (2 * len(heads))
    parts[0::2] = heads
    parts[1::2] = [record[-size:] if size else b"" for record, size in zip(records, sizes, strict=True)]
    return b"".join(parts)


class Backend(Protocol):
    """The state machine's storage: key-value records addressed by `(revision, sub)`, and tables of rows.

    A record is the CBOR of coord.cddl's `key-value`. It never changes, and only `remove` deletes it. Reads see all
    earlier writes, flushed or not.
    """

    def append(self, revision: int, sub: int, record: bytes) -> None:
        """Add `record` at a position above all earlier ones."""

    def extend(self, revision: int, records: Sequence[bytes]) -> None:
        """Add `records` with one revision each, from `revision` on."""

    def read(self, revision: int, sub: int) -> bytes:
        """Return a record that exists. Raises `DamageError` if it is missing."""

    def read_many(self, positions: Sequence[Position]) -> list[bytes]:
        """Return records that exist. This is faster than `read` for each."""

    def join_ends(self, positions: Sequence[bytes], heads: Sequence[bytes], sizes: Sequence[int]) -> bytes:
        """Concatenate each of `heads` with the last `size` bytes of the record at the matching position.

        The records must exist, and their bytes are copied only once. The positions are in the packed form of the key
        index, which the store uses for its own keys too.
        """

    def sizes(self, positions: Sequence[Position]) -> list[int]:
        """Return the sizes in bytes of the records at `positions`, which must exist.

        This copies no value, and adds nothing to the store's cache of records.
        """

    def scan(self, first: int, last: int, sub: int = 0) -> Iterator[tuple[int, int, bytes]]:
        """Yield `(revision, sub, record)` from the position `(first, sub)` to the end of revision `last`, in order.

        Do not await while iterating. The scan is lazy, so stopping early costs nothing.
        """

    def missing(self, revision: int, sub: int) -> DamageError:
        """Return the error for a record that a scan should have found."""

    def check_record_count(self, found: int) -> None:
        """Raise `DamageError` if the store should hold more records than the `found` that a full scan returned."""

    def put_row(self, table: Table, key: bytes, value: bytes | None) -> None:
        """Set a row, or delete it with None."""

    def rows(self, table: Table) -> Iterable[tuple[bytes, bytes]]:
        """Return the rows of a table in key order. A node calls this when it starts."""

    def remove(self, positions: Sequence[Position]) -> None:
        """Remove records that compaction has made unreachable."""
