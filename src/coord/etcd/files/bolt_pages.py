"""The page layout of bbolt, the file format of etcd's database and snapshots.

A file consists of pages of one size. A page can continue on overflow pages. The first two pages are meta pages, and the
newer valid one is used. It points to the root bucket, a B+ tree of pages whose leaves point to the other buckets. A
small bucket is stored inline, with its only page inside its value. All numbers are little-endian.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from attrs import frozen

from coord.errors import DataDirError

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
PAGE_SIZES: Final = tuple(1 << power for power in range(10, 17))
"""The page sizes that a bbolt file may have. A file uses the memory page size of the system that wrote it."""

BRANCH: Final = 0x01
LEAF: Final = 0x02
META: Final = 0x04
FREELIST: Final = 0x10
IS_BUCKET: Final = 0x01
"""The flag that marks a leaf element whose value is a nested bucket."""

HEAD: Final = Struct("<QHHI")
"""The header of a page: `(page number, kind, number of elements, number of overflow pages)`."""
HEAD_BYTES: Final = HEAD.size
ROW: Final = Struct("<IIII")
"""The header of a leaf element: `(flags, offset, key length, value length)`. The offset of the key is relative to this
header."""
CHILD: Final = Struct("<IIQ")
"""The header of a branch element: `(offset of the key, key length, child page number)`."""
ENTRY_BYTES: Final = ROW.size
BUCKET: Final = Struct("<QQ")
"""The value that describes a bucket: `(root page, sequence)`. A root page of 0 means that the bucket's only page
follows inline."""

_META: Final = Struct("<IIIIQQQQQ")
_CHECKSUM: Final = Struct("<Q")
META_BYTES: Final = HEAD_BYTES + _META.size + _CHECKSUM.size


@frozen
class Meta:
    """The content of a bbolt meta page.

    `end` is the file's page count, and `freelist` the page that lists free pages.
    """

    page_size: int
    root: int
    freelist: int
    end: int
    transaction: int

    def to_page(self, page: int) -> bytes:
        """Encode this as the meta page number `page`, without the padding to the full page size."""
        facts = (self.page_size, 0, self.root, 0, self.freelist, self.end, self.transaction)
        body = _META.pack(MAGIC, VERSION, *facts)
        return HEAD.pack(page, META, 0, 0) + body + _CHECKSUM.pack(fnv(body))


def is_like_meta(data: bytes) -> bool:
    """Return True if `data` has the magic number of a meta page, even if it is otherwise damaged or truncated."""
    return data[HEAD_BYTES : HEAD_BYTES + 4] == MAGIC.to_bytes(4, "little")


def read_meta(data: bytes) -> Meta | None:
    """Decode a meta page. Return None if `data` is not a meta page, or is damaged.

    Raises `DataDirError` if it has an unsupported version of the format.
    """
    if len(data) < META_BYTES:
        return None
    body = data[HEAD_BYTES : HEAD_BYTES + _META.size]
    magic, version, page_size, _, root, _, freelist, end, transaction = _META.unpack(body)
    if magic != MAGIC or _CHECKSUM.unpack_from(data, HEAD_BYTES + _META.size)[0] != fnv(body):
        return None
    if version != VERSION:
        raise DataDirError(
            f"it has version {version} of bbolt's format, but this release only supports version {VERSION}"
        )
    return Meta(page_size, root, freelist, end, transaction)


def fnv(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash of `data`, which bbolt uses as the checksum of a meta page."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return value
