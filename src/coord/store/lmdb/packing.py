"""Estimates how much space a store would need if its LMDB pages were full (S46).

Records are only appended, so nothing fills the gap that a removed record leaves in its page. LMDB merges pages only
when they are less than a quarter full, and it does not count the gaps.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Any, Final

from attrs import define, field

from coord.limits import KIB, REPACK_STEP_BYTES, REPACK_STEP_PAIRS

_LOST_SHARE: Final = 1 / 20
"""The store's need for a repack is measured again when this fraction of its data has been removed.

A pair takes at most twice its size in a packed store. So until then, the ratio of used to needed space stays below
`REPACK_RATIO` / (1 - 2 / 20), which is less than 1.5."""
_LOST_BYTES_MIN: Final = 4 * KIB
_GAP_PAGES_MIN: Final = 4
"""A repack must save at least this many pages to be worthwhile. That is less than half the size of an empty store."""

# These sizes come from LMDB's source file `mdb.c`.
_PAGE_HEAD_BYTES: Final = 16
_NODE_HEAD_BYTES: Final = 10
"""LMDB's overhead for each key-value pair (a "node"), including the pair's two-byte offset in the page header."""
_PAGE_NUMBER_BYTES: Final = 8


def pair_bytes(key: bytes, stored: bytes | None) -> int:
    """Return the bytes that a key-value pair takes in an LMDB page, or 0 if `stored` is None."""
    return 0 if stored is None else _NODE_HEAD_BYTES + len(key) + len(stored)


@define
class Losses:
    """Counts the bytes that were removed from each database since the store was last measured for a repack."""

    _lost_bytes: dict[str, int] = field(factory=dict)

    def add(self, name: str, lost_bytes: int) -> None:
        """Add `lost_bytes` to the bytes removed from the database `name`.

        The number is negative if rows were added or have grown, because they fill gaps again.
        """
        self._lost_bytes[name] = max(0, self._lost_bytes.get(name, 0) + lost_bytes)

    def are_large(self, in_use_bytes: int) -> bool:
        """Return True if so much was removed that the store should be measured again for a repack."""
        return sum(self._lost_bytes.values()) >= max(in_use_bytes * _LOST_SHARE, _LOST_BYTES_MIN)


def is_sparse(in_use_bytes: int, packed_bytes: int, page_bytes: int, ratio: float) -> bool:
    """Return True if packing the store would save enough space to be worth the work."""
    return in_use_bytes >= max(packed_bytes * ratio, packed_bytes + _GAP_PAGES_MIN * page_bytes)


def pairs_after(txn: Any, database: Any, last: bytes, steps: int = 1) -> Iterator[tuple[Any, Any]]:
    """Yield the pairs after the key `last`, up to `steps` times the pairs and bytes that one repack step may handle."""
    cursor = txn.cursor(database)
    if not (cursor.set_range(last) if last else cursor.first()) or (cursor.key() == last and not cursor.next()):
        return
    left_bytes = steps * REPACK_STEP_BYTES
    for _, pair in zip(range(steps * REPACK_STEP_PAIRS), cursor.iternext(), strict=False):
        yield pair
        left_bytes -= len(pair[1])
        if left_bytes <= 0:
            return


def gap_bytes(env: Any, database: Any) -> Generator[None, None, int]:
    """Compute how many bytes a database would save if its pages were full, and return that from the generator.

    The generator yields between batches, so that commits can happen in between.
    """
    with env.begin() as txn:
        stat = txn.stat(database)
        cursor = txn.cursor(database)
        end = cursor.key() if cursor.last() else b""
    room = stat["psize"] - _PAGE_HEAD_BYTES
    pages = 0
    left = 0
    last = b""
    while last < end:
        with env.begin(buffers=True) as txn:
            found = pairs_after(txn, database, last, steps=4)
            last = end
            for key, stored in found:
                if (last := bytes(key)) > end:
                    break
                size = pair_bytes(last, stored)
                if size > room // 2:  # LMDB puts such a large value on overflow pages.
                    size += _PAGE_NUMBER_BYTES - len(stored)
                size += size & 1
                if size > left:
                    pages = pages + 1
                    left = room
                left -= size
        if last < end:
            yield
    return int(max(0, stat["leaf_pages"] - pages) * stat["psize"])
