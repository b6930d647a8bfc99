"""Sums up keys and bytes by prefix, living and history apart.

The keys come in order, so a row is complete when the first key without its name comes. Only the largest complete rows
are kept, and the memory does not depend on the number of keys.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from attrs import define, field

from coord.mvcc import slicing
from coord.mvcc.backend import Backend, Position
from coord.mvcc.index.key_index import DELETED, POSITION, KeyIndex
from coord.mvcc.slicing import SliceBudget, Steps
from coord.protocol.intervals import Interval
from coord.types import UsageKind

NAME_BYTES_MAX: Final = 1_024
"""Only this much of a key behind the prefix decides on its row. A key can have more than a megabyte."""
_STEM: Final = re.compile(rb".+?[-:._|#]|[^0-9]++(?=[0-9])", re.DOTALL)
"""What keys without `/` have in common: `user:` of `user:17`, or else `job` of `job17`."""
_FOLDER: Final = rb"/*+[^/]++/"
"""Leading slashes are no folder of their own. All keys of Kubernetes would be in that one."""
_RECORDS_AT_ONCE: Final = 32
"""They are few, because LMDB's binding touches each page of a value, and its size is not known in advance."""
_KEY, _FOLDER_KIND, _GROUP = map(int, (UsageKind.KEY, UsageKind.FOLDER, UsageKind.GROUP))

_Version = tuple[bytes, Position, bool]
"""`(key, position, is_living)` of a record."""


@define(eq=False)
class Usage:
    """One row: `usage` of coord.cddl."""

    name: bytes
    kind: int
    keys: int = 0
    size_bytes: int = 0
    old_versions: int = 0
    history_bytes: int = 0
    only_key: bytes | None = None
    """Of a group, while it has one key."""

    def to_wire(self) -> list[bytes | int]:
        """Return the row as coord.cddl has it."""
        return [self.name, self.kind, self.keys, self.size_bytes, self.old_versions, self.history_bytes]


@define(eq=False)
class Usages:
    """The rows for the keys below `prefix`. After `finish`, `largest` has at most `limit` of them."""

    prefix: bytes
    depth: int
    limit: int
    largest: list[Usage] = field(factory=list)
    count: int = 0
    """All rows, with those that are not among the largest."""
    total: Usage = field(init=False)
    _folders: re.Pattern[bytes] = field(init=False)
    _open: dict[tuple[bytes, int], Usage] = field(factory=dict)
    """The rows that can get more keys. A group stays open across a folder: `a:1`, `a:2/x`, `a:3`."""
    _too_small_bytes: int = 0

    def __attrs_post_init__(self) -> None:
        self.total = Usage(self.prefix, _GROUP)
        above = min(self.depth, NAME_BYTES_MAX) - 1
        self._folders = re.compile(b"(?:%b){0,%d}+(%b)?" % (_FOLDER, above, _FOLDER))

    def row_of(self, key: bytes) -> Usage:
        """Return the row of a key. Each key comes once, in order, and after all records of the one before."""
        rows = self._open
        while rows:
            row = next(reversed(rows.values()))
            if key.startswith(row.name):
                if row.kind == _FOLDER_KIND:
                    return row
                break
            self._close(rows.popitem()[1])
        name, kind = place = self._place_of(key)
        if (known := rows.get(place)) is not None:
            known.only_key = None
            return known
        is_short_group = kind == _GROUP and len(key) <= len(self.prefix) + NAME_BYTES_MAX
        row = rows[place] = Usage(name, kind, only_key=key if is_short_group else None)
        return row

    def finish(self) -> None:
        """Close the last rows, and sort."""
        while self._open:
            self._close(self._open.popitem()[1])
        self._cut()

    def _place_of(self, key: bytes) -> tuple[bytes, int]:
        begin = len(self.prefix)
        end = begin + NAME_BYTES_MAX
        folders = self._folders.match(key, begin, end)
        assert folders is not None
        if folders.end() > begin:
            return key[: folders.end()], _FOLDER_KIND if folders.lastindex else _GROUP
        if stem := _STEM.match(key, begin, end):
            return key[: stem.end()], _GROUP
        return key[:end], _KEY if len(key) <= end else _GROUP

    def _close(self, row: Usage) -> None:
        total = self.total
        total.keys += row.keys
        total.size_bytes += row.size_bytes
        total.old_versions += row.old_versions
        total.history_bytes += row.history_bytes
        self.count += 1
        if row.size_bytes + row.history_bytes > self._too_small_bytes:
            if row.only_key is not None:
                row.name = row.only_key
                row.kind = _KEY
            self.largest.append(row)
            if len(self.largest) > 2 * self.limit:
                self._cut()
                self._too_small_bytes = self.largest[-1].size_bytes + self.largest[-1].history_bytes - 1

    def _cut(self) -> None:
        self.largest.sort(key=lambda row: (-row.size_bytes - row.history_bytes, row.name, row.kind))
        del self.largest[self.limit :]


def sum_usage(
    index: KeyIndex, backend: Backend, intervals: Iterable[Interval], compacted: int, revision: int, rows: Usages
) -> Steps[None]:
    """Add the records of `intervals` to `rows`, as the store had them at `revision` after the compaction `compacted`.

    Entries may be applied between two steps. The caller sees to it that no later compaction removes records.
    """
    versions = _versions(index, intervals, compacted, revision)
    last = None
    row = rows.total
    budget = SliceBudget()
    while some := list(islice(versions, _RECORDS_AT_ONCE)):
        found = [version for version in some if version is not None]
        sizes = backend.sizes([position for _, position, _ in found])
        for (key, _, is_living), size_bytes in zip(found, sizes, strict=True):
            if key is not last:
                last = key
                row = rows.row_of(key)
            if is_living:
                row.keys += 1
                row.size_bytes += size_bytes
            else:
                row.old_versions += 1
                row.history_bytes += size_bytes
        if budget.should_yield(4 * len(some) + (sum(sizes) >> 14)):
            yield
    rows.finish()


def _versions(
    index: KeyIndex, intervals: Iterable[Interval], compacted: int, revision: int
) -> Iterator[_Version | None]:
    """Yield each record by key. None stands for work without a result, so that any slice of these is short."""
    for start, end in intervals:
        yield None
        while keys := index.stored_keys(start, end, slicing.slice_keys()):
            for key in keys:
                packed = index.positions_kept(key, compacted, revision)
                if not packed:
                    yield None
                left = len(packed)
                for mod, sub in POSITION.iter_unpack(packed):
                    left -= POSITION.size
                    yield key, (mod, sub & ~DELETED), not left and sub < DELETED
            start = keys[-1] + b"\0"
