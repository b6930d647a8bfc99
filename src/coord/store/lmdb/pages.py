"""Detects a truncated LMDB file, by walking all pages that its last commit refers to.

It reads the 64-bit format of LMDB 0.9 (`mdb.c`). Comparing the file's size with LMDB's page count is not enough. The
count includes pages that a commit allocated and freed again, for example when pages merge after many deletes. Such
pages are never written. If they are at the end, the file is shorter than the count says, and still complete.
"""

from __future__ import annotations

import struct
from mmap import mmap
from typing import Final

_META: Final = struct.Struct("<IIQQ48s48sQQ")
"""The layout of LMDB's meta page: magic, version, map address, map size, tree of free pages, main tree, last page
number, and transaction id."""
_TREE: Final = struct.Struct("<IHHQQQQQ")
"""The layout of LMDB's description of a B-tree: page size or padding, flags, depth, the counts of branch pages, leaf
pages, overflow pages and entries, and the root's page number."""
_PAGE: Final = struct.Struct("<QHHHH")
"""The layout of an LMDB page header: page number, padding, flags, and the lower and upper bound of the free space. The
two-byte offsets of the page's nodes follow it."""
_NODE: Final = struct.Struct("<HHHH")
"""The layout of an LMDB node header: the low and the high half of the data size, flags, and key size. In a branch page,
the first three fields hold the number of the child page instead."""
_OFFSET: Final = struct.Struct("<H")
_NUMBER: Final = struct.Struct("<Q")

_MAGIC: Final = 0xBEEFC0DE
_VERSION: Final = 1
_NO_ROOT: Final = 0xFFFFFFFFFFFFFFFF
_BRANCH = 1
_LEAF = 2
_BIG = 1
_SUBTREE = 2

Buffer = bytes | mmap


class MalformedPage(ValueError):
    """A page is missing, or is not the one that another page refers to."""


def check_pages(data: Buffer, page_bytes: int) -> None:
    """Raise `MalformedPage` if the last commit refers to a page that is not in `data`, the whole file."""
    try:
        waiting = _roots(data, page_bytes)
        for _ in range(len(data) // page_bytes):
            if not waiting:
                return
            waiting += _referred(data, page_bytes, waiting.pop())
    except struct.error as error:
        raise MalformedPage(f"an LMDB page is corrupt ({error})") from error
    if waiting:
        raise MalformedPage("its LMDB pages refer to each other in a cycle")


def _roots(data: Buffer, page_bytes: int) -> list[int]:
    metas = [_META.unpack_from(data, number * page_bytes + _PAGE.size) for number in range(2)]
    magic, version, _, _, free, main, _, _ = max(metas, key=lambda meta: int(meta[-1]))
    if (magic, version) != (_MAGIC, _VERSION):
        raise MalformedPage("it does not begin with valid LMDB meta pages")
    return _root(free) + _root(main)


def _root(tree: bytes) -> list[int]:
    root = _TREE.unpack(tree)[-1]
    return [] if root == _NO_ROOT else [root]


def _referred(data: Buffer, page_bytes: int, number: int) -> list[int]:
    """Return the numbers of the B-tree pages that page `number` refers to.

    Overflow pages are not returned. This checks directly that they are in the file.
    """
    referred: list[int] = []
    start, flags, nodes = _page(data, page_bytes, number)
    for node in nodes:
        low, high, node_flags, key_bytes = _NODE.unpack_from(data, start + node)
        content = start + node + _NODE.size + key_bytes
        if flags & _BRANCH:
            referred.append(low | high << 16 | node_flags << 32)
        elif node_flags & _BIG:
            (first,) = _NUMBER.unpack_from(data, content)
            _check_present(data, page_bytes, first, -(-(_PAGE.size + (low | high << 16)) // page_bytes))
        elif node_flags & _SUBTREE:
            referred += _root(data[content : content + _TREE.size])
    return referred


def _page(data: Buffer, page_bytes: int, number: int) -> tuple[int, int, list[int]]:
    """Return the offset of a page, its flags, and the offsets of its nodes."""
    _check_present(data, page_bytes, number, 1)
    start = number * page_bytes
    named, _, flags, lower, _ = _PAGE.unpack_from(data, start)
    if named != number or not flags & (_BRANCH | _LEAF) or not _PAGE.size <= lower <= page_bytes:
        raise MalformedPage(f"LMDB page {number} is corrupt")
    return start, flags, [_OFFSET.unpack_from(data, start + at)[0] for at in range(_PAGE.size, lower, _OFFSET.size)]


def _check_present(data: Buffer, page_bytes: int, number: int, pages: int) -> None:
    if (number + pages) * page_bytes > len(data):
        raise MalformedPage(f"its last commit refers to page {number + pages - 1}, which is beyond the end of the file")
