"""Reads the buckets of a bbolt file, page by page. `bolt_pages` describes the format."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterator
from typing import BinaryIO, Final, NoReturn

from attrs import define, field
from crc32c import crc32c

from coord.errors import DamageError, DataDirError
from coord.etcd.files.bolt_pages import (
    BRANCH,
    BUCKET,
    CHILD,
    ENTRY_BYTES,
    HEAD,
    HEAD_BYTES,
    IS_BUCKET,
    LEAF,
    META_BYTES,
    PAGE_SIZES,
    ROW,
    Meta,
    is_like_meta,
    read_meta,
)

type ReadAt = Callable[[int, int], bytes]
"""A function `(offset, length)` that reads `length` bytes of a file, or fewer at its end."""
Pair = tuple[bytes, bytes]

_SHA_BYTES: Final = 32
_UNIT_BYTES: Final = 512
"""All page sizes are multiples of this, so the file size modulo this shows whether a SHA-256 was appended."""
_CHUNK_BYTES: Final = 1 << 20
_DEPTH_MAX: Final = 32
_PAGE_BYTES_MAX: Final = 128 << 20
"""A sanity limit on the size of a page together with its overflow pages. bbolt splits a page that has more than four
rows, and etcd's rows have a few MiB at most."""


def open_bolt(file: BinaryIO, name: str) -> Bolt | None:
    """Return a reader for a file, or None if it is not a bbolt file. `name` is used in error messages.

    Raises `DamageError` if the file starts like a bbolt file but is unreadable, and `DataDirError` if it has an
    unsupported version of the format.
    """
    descriptor = file.fileno()

    def read(offset: int, length: int) -> bytes:
        return os.pread(descriptor, length, offset)

    try:
        if any(True for _ in _metas(read)):
            return Bolt(read, os.fstat(descriptor).st_size, name)
    except DataDirError as error:
        raise DataDirError(f"{name} cannot be read: {error}; use a later release of coord") from None
    for offset in (0, *PAGE_SIZES):
        if is_like_meta(read(offset, META_BYTES)):
            raise DamageError(f"{name} is corrupt or truncated in the page at byte {offset}; take the snapshot again")
    return None


def size_of(start: bytes) -> int:
    """Return the total size of a bbolt file's pages, given its first bytes.

    Return 0 if they have no valid meta page.
    """
    metas = _metas(lambda offset, length: start[offset : offset + length])
    return max((meta.end * meta.page_size for meta in metas), default=0)


def _metas(read: ReadAt) -> Iterator[Meta]:
    for offset in (0, *PAGE_SIZES):
        meta = read_meta(read(offset, META_BYTES))
        if meta is not None and meta.page_size in PAGE_SIZES and offset in (0, meta.page_size):
            yield meta


@define
class Bolt:
    """A reader for a bbolt file, created by `open_bolt`. Its methods raise `DamageError` with the damaged location."""

    read: ReadAt
    size_bytes: int
    name: str
    _meta: Meta = field(init=False)
    _visited: int = 0

    def __attrs_post_init__(self) -> None:
        self._meta = max(_metas(self.read), key=lambda meta: meta.transaction)
        ends_at = self._meta.end * self._meta.page_size
        if self.size_bytes < ends_at:
            raise DamageError(
                f"{self.name} is truncated: it ends at byte {self.size_bytes} of {ends_at}; take the snapshot again"
            )

    def check(self) -> None:
        """Verify the SHA-256 at the end of the file. Raises `DamageError` if it is missing or wrong.

        On a mismatch, all buckets are walked first, to find a structurally damaged page that the error can name.
        """
        if self.size_bytes % _UNIT_BYTES != _SHA_BYTES:
            raise DamageError(
                f"{self.name} has no SHA-256 checksum at its end: either it is truncated, or it was copied from an "
                "etcd data directory. To restore such a copy, use 'coord snapshot restore --skip-hash-check'"
            )
        digest = hashlib.sha256()
        end = self.size_bytes - _SHA_BYTES
        for offset in range(0, end, _CHUNK_BYTES):
            digest.update(self.read(offset, min(_CHUNK_BYTES, end - offset)))
        if digest.digest() != self.read(end, _SHA_BYTES):
            for bucket in self.buckets().values():
                for _ in self.pairs(bucket):
                    pass
            raise DamageError(
                f"{self.name} is damaged: its SHA-256 at byte {end} does not match the {end} bytes before it. The "
                "file's structure is intact, but a stored value may have been altered; take the snapshot again"
            )

    def short_hash(self) -> int:
        """Return the hash that `etcdctl snapshot status` prints.

        It covers the buckets' contents, not the page layout.
        """
        value = 0
        for name, bucket in self.buckets().items():
            value = crc32c(name, value)
            for rows in self.pairs(bucket):
                value = crc32c(b"".join([part for row in rows for part in row]), value)
        return value

    def buckets(self) -> dict[bytes, bytes]:
        """Return the top-level buckets by name. Each value is an opaque descriptor to pass to `pairs`."""
        return {key: value for rows in self._leaves(self._meta.root, IS_BUCKET) for key, value in rows}

    def pairs(self, bucket: bytes) -> Iterator[list[Pair]]:
        """Yield the rows of a bucket in key order, page by page."""
        root = BUCKET.unpack_from(bucket)[0] if len(bucket) >= BUCKET.size else 0
        if root:
            yield from self._leaves(root, 0)
        elif len(bucket) >= BUCKET.size + HEAD_BYTES:
            yield self._rows(0, bucket[BUCKET.size :], 0)
        else:
            self._fail(self._meta.root, "a bucket has no pages")

    def _leaves(self, root: int, flags: int) -> Iterator[list[Pair]]:
        self._visited = 0
        last = b""
        for rows in self._walk(root, flags, 0):
            for key, _ in rows:
                # Keys must be strictly ascending. This check also stops the walk if damaged pages form a cycle.
                if key <= last:
                    self._fail(root, f"the keys of its tree are out of order at {key!r}")
                last = key
            yield rows

    def _walk(self, page: int, flags: int, depth: int) -> Iterator[list[Pair]]:
        data = self._page(page)
        _, kind, count, _ = HEAD.unpack_from(data)
        if kind == LEAF:
            yield self._rows(page, data, flags)
        elif kind == BRANCH and depth < _DEPTH_MAX and HEAD_BYTES + count * ENTRY_BYTES <= len(data):
            for _, _, child in CHILD.iter_unpack(data[HEAD_BYTES : HEAD_BYTES + count * ENTRY_BYTES]):
                yield from self._walk(child, flags, depth + 1)
        else:
            self._fail(page, "it is not a valid branch or leaf page of the B+tree")

    def _page(self, page: int) -> bytes:
        size = self._meta.page_size
        self._visited += 1
        if not 1 < page < self._meta.end or self._visited > self._meta.end:
            self._fail(page, "the page number is out of range, or the B+tree has a cycle")
        data = self.read(page * size, size)
        own, _, _, more = HEAD.unpack_from(data)
        if own != page or page + more >= self._meta.end or more * size > _PAGE_BYTES_MAX:
            self._fail(page, f"its header is invalid (page number {own}, {more} overflow pages)")
        return data + self.read((page + 1) * size, more * size) if more else data

    def _rows(self, page: int, data: bytes, flags: int) -> list[Pair]:
        _, _, count, _ = HEAD.unpack_from(data)
        rows: list[Pair] = []
        at = HEAD_BYTES
        size = len(data)
        if at + count * ENTRY_BYTES > size:
            self._fail(page, f"its header claims {count} rows, which do not fit into the page")
        end = 0
        for kind, place, key_bytes, value_bytes in ROW.iter_unpack(data[at : at + count * ENTRY_BYTES]):
            # Check that rows do not overlap. A crafted page whose rows all share the same bytes could otherwise exhaust
            # the memory.
            begin = at + place
            free = end
            middle = begin + key_bytes
            end = middle + value_bytes
            if begin < free or end > size or kind != flags:
                self._fail(page, f"row {len(rows)} is not well-formed")
            rows.append((data[begin:middle], data[middle:end]))
            at += ENTRY_BYTES
        return rows

    def _fail(self, page: int, why: str) -> NoReturn:
        place = f"page {page} at byte {page * self._meta.page_size}"
        raise DamageError(f"{self.name} is damaged in {place}: {why}; take the snapshot again")
