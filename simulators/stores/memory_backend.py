"""A simple backend in memory, for tests of the state machine."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence

from coord.errors import DamageError
from coord.mvcc.backend import Position, Table


class MemoryBackend:
    """Everything is durable at once. Tests may use `records` and `tables`."""

    def __init__(self) -> None:
        self.records: dict[Position, bytes] = {}
        self.tables: dict[Table, dict[bytes, bytes]] = {table: {} for table in Table}
        self._order: list[Position] = []

    def append(self, revision: int, sub: int, record: bytes) -> None:
        """Add a record."""
        position = (revision, sub)
        assert not self._order or position > self._order[-1], "records are appended in order"
        self.records[position] = record
        self._order.append(position)

    def extend(self, revision: int, records: Sequence[bytes]) -> None:
        """Add records with one revision each."""
        for place, record in enumerate(records):
            self.append(revision + place, 0, record)

    def read(self, revision: int, sub: int) -> bytes:
        """Return a record. Raises `DamageError` if it is missing."""
        try:
            return self.records[(revision, sub)]
        except KeyError:
            raise self.missing(revision, sub) from None

    def read_many(self, positions: Sequence[Position]) -> list[bytes]:
        """Return records. Raises `DamageError` if one is missing."""
        return [self.read(*position) for position in positions]

    def join_ends(self, positions: Sequence[bytes], heads: Sequence[bytes], sizes: Sequence[int]) -> bytes:
        """See `Backend`."""
        pairs = zip(
            heads, self.read_many([divmod(int.from_bytes(one), 1 << 32) for one in positions]), sizes, strict=True
        )
        return b"".join(head + record[len(record) - size :] for head, record, size in pairs)

    def sizes(self, positions: Sequence[Position]) -> list[int]:
        """Return the sizes of records. Raises `DamageError` if one is missing."""
        return [len(self.read(*position)) for position in positions]

    def scan(self, first: int, last: int, sub: int = 0) -> Iterator[tuple[int, int, bytes]]:
        """Yield the records from `(first, sub)` to the end of revision `last` in order."""
        for place in range(bisect_left(self._order, (first, sub)), len(self._order)):
            revision, sub = self._order[place]
            if revision > last:
                return
            yield revision, sub, self.records[(revision, sub)]

    def missing(self, revision: int, sub: int) -> DamageError:
        """Return the error for a missing record."""
        return DamageError(f"no record at {revision}/{sub}")

    def check_record_count(self, found: int) -> None:
        """Memory loses nothing."""

    def put_row(self, table: Table, key: bytes, value: bytes | None) -> None:
        """Set or delete a row."""
        if value is None:
            self.tables[table].pop(key, None)
        else:
            self.tables[table][key] = value

    def rows(self, table: Table) -> Iterable[tuple[bytes, bytes]]:
        """Return the rows of a table in key order."""
        return sorted(self.tables[table].items())

    def remove(self, positions: Sequence[Position]) -> None:
        """Remove records."""
        for position in positions:
            del self.records[position]
        self._order = sorted(self.records)
