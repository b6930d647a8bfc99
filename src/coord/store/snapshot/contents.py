"""Summarizes a snapshot file for display: its revision, its number of keys, and its size."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Sequence
from typing import Final

from attrs import define, field, frozen

from coord._version import __version__
from coord.codec import decode_trusted
from coord.errors import DataDirError
from coord.mvcc.auth.rows import StoredAuth
from coord.mvcc.backend import Table
from coord.mvcc.cluster import requires_keys_in
from coord.mvcc.revisions.restore import Meta, read_meta
from coord.protocol.features import NEWEST
from coord.store.layout import CHECKSUM_BYTES, RECORDS
from coord.store.snapshot.file import PairConsumer, Read, SnapshotHead, TooNewError, scan_snapshot


@frozen
class Contents:
    """A summary of a snapshot. `keys` is the number of keys that exist at its revision."""

    head: SnapshotHead
    meta: Meta
    keys: int
    notes: Sequence[str] = ()
    """Notes and warnings from a restore or an export, to be shown to the operator."""
    auth: StoredAuth = field(factory=StoredAuth, repr=False)
    requires_keys: bool = False
    restored_revision: int = 0
    """After a restore, the first revision of the new cluster."""

    @property
    def hash(self) -> int:
        """A short hash, to tell files apart."""
        return int.from_bytes(self.head.sha256[:4], "big")


_PARTS: Final = 256
_COMPACT_FROM: Final = 1_024


@define
class KeyCount:
    """Counts the keys that exist after a sequence of puts and deletes.

    It needs about ten bytes per key, where a set would need ninety. It keeps only 62-bit hashes, because the keys could
    be large.
    """

    _parts: list[array[int]] = field(factory=lambda: [array("Q") for _ in range(_PARTS)])
    """Buckets of key hashes. The lowest bit of each item is 1 for a put and 0 for a delete, and a later item overrides
    an earlier one with the same hash."""
    _compact_at: list[int] = field(factory=lambda: [_COMPACT_FROM] * _PARTS)

    def note(self, writes: Iterable[tuple[bytes, bool]]) -> None:
        """Record a batch of writes. Each is a key, and whether it exists afterwards."""
        parts = self._parts
        for key, exists in writes:
            number = hash(key) & (1 << 62) - 1
            parts[number % _PARTS].append(number << 1 | exists)
        for at, part in enumerate(parts):
            if len(part) >= self._compact_at[at]:
                kept = parts[at] = array("Q", (existing << 1 | 1 for existing in _existing(part)))
                self._compact_at[at] = len(kept) + len(kept) // 4 + _COMPACT_FROM

    def total(self) -> int:
        """Return how many keys exist."""
        return sum(len(_existing(part)) for part in self._parts)


def _existing(part: array[int]) -> set[int]:
    found: set[int] = set()
    for number in part:
        if number & 1:
            found.add(number >> 1)
        else:
            found.discard(number >> 1)
    return found


@define
class ContentsCollector:
    """Summarizes a snapshot as `Contents` while it is read, and forwards its pairs to `consumer`, if there is one."""

    name: str
    consumer: PairConsumer | None = None
    meta: Meta | None = None
    _keys: KeyCount = field(factory=KeyCount)
    _auth: StoredAuth = field(factory=StoredAuth)
    _requires_keys: bool = False

    def put(self, name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Add a batch of pairs to the summary, and forward it.

        Raises `TooNewError` if the data needs a later release.
        """
        if name == RECORDS:
            self._count(values)
        elif name == Table.META:
            self.meta = read_meta(values[0][CHECKSUM_BYTES:])
            if self.meta.cluster_version > NEWEST:
                raise TooNewError(
                    f"{self.name} comes from a cluster with cluster version {self.meta.cluster_version}, but coord "
                    f"{__version__} supports only versions up to {NEWEST}"
                )
        elif name == Table.AUTH:
            self._auth.load(_rows(keys, values))
        elif name == Table.MEMBERS:
            self._requires_keys |= requires_keys_in(_rows(keys, values))
        if self.consumer is not None:
            self.consumer.put(name, keys, values)

    def _count(self, values: Sequence[bytes]) -> None:
        records = map(decode_trusted, [value[CHECKSUM_BYTES:] for value in values])
        self._keys.note([(key, version > 0) for key, _, _, version, _, _ in records])

    def result(self, head: SnapshotHead) -> Contents:
        """Return the summary of the snapshot, once all its pairs have been passed to `put`."""
        if self.meta is None:
            raise DataDirError(
                f"{self.name} contains no data: it is a snapshot of a node that had not joined a cluster"
            )
        return Contents(head, self.meta, self._keys.total(), (), self._auth, self._requires_keys)


def _rows(keys: Sequence[bytes], values: Sequence[bytes]) -> list[tuple[bytes, bytes]]:
    return [(key, value[CHECKSUM_BYTES:]) for key, value in zip(keys, values, strict=True)]


def inspect(read: Read, name: str) -> Contents:
    """Verify a whole snapshot, and return a summary of it. Raises the errors of `scan_snapshot`."""
    collector = ContentsCollector(name)
    return collector.result(scan_snapshot(read, name, collector))
