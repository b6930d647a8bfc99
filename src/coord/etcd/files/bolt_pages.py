"""The pages of bbolt, the format of etcd's data and snapshots.

A file consists of pages of one size. A page can continue on overflow pages. The first two are meta pages, and the
newer valid one counts. It names the root bucket, a tree of pages. Its leaves name the other buckets. A small bucket has
its only page within its row. All numbers are little-endian.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from attrs import frozen

from coord.errors import DataDirError

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
PAGE_SIZES: Final = tuple(1 << power for power in range(10, 17))
"""A file has the page size of the system that wrote it."""

BRANCH: Final = 0x01
LEAF: Final = 0x02
META: Final = 0x04
FREELIST: Final = 0x10
IS_BUCKET: Final = 0x01
"""The flag of a row that is a bucket."""

HEAD: Final = Struct("<QHHI")
"""`(page, kind, count, overflow pages)`."""
HEAD_BYTES: Final = HEAD.size
ROW: Final = Struct("<IIII")
"""`(flags, offset, key length, value length)` of a leaf's row. The offset counts from this head on."""
CHILD: Final = Struct("<IIQ")
"""`(offset, key length, page)` of a branch's child."""
ENTRY_BYTES: Final = ROW.size
BUCKET: Final = Struct("<QQ")
"""`(root page, sequence)`, the value of a bucket's row. Root page 0 means that the page follows."""

_META: Final = Struct("<IIIIQQQQQ")
_CHECKSUM: Final = Struct("<Q")
META_BYTES: Final = HEAD_BYTES + _META.size + _CHECKSUM.size


@frozen
class Meta:
    """What a meta page says. `end` is the number of pages, and `freelist` the page that lists the unused ones."""

    page_size: int
    root: int
    freelist: int
    end: int
    transaction: int

    def to_page(self, page: int) -> bytes:
        """Return the used part of the meta page."""
        facts = (self.page_size, 0, self.root, 0, self.freelist, self.end, self.transaction)
        body = _META.pack(MAGIC, VERSION, *facts)
        return HEAD.pack(page, META, 0, 0) + body + _CHECKSUM.pack(fnv(body))


def is_like_meta(data: bytes) -> bool:
    """Return True if this begins like a meta page, whole or not."""
    return data[HEAD_BYTES : HEAD_BYTES + 4] == MAGIC.to_bytes(4, "little")


def read_meta(data: bytes) -> Meta | None:
    """Decode a meta page. Return None if it is none, or damaged.

    Raises `DataDirError` if it is of a later version.
    """
    if len(data) < META_BYTES:
        return None
    body = data[HEAD_BYTES : HEAD_BYTES + _META.size]
    magic, version, page_size, _, root, _, freelist, end, transaction = _META.unpack(body)
    if magic != MAGIC or _CHECKSUM.unpack_from(data, HEAD_BYTES + _META.size)[0] != fnv(body):
        return None
    if version != VERSION:
        raise DataDirError(f"it has version {version} of bbolt's format, but this release only knows {VERSION}")
    return Meta(page_size, root, freelist, end, transaction)


def fnv(data: bytes) -> int:
    """Return the FNV-1a hash of 64 bits."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return value
