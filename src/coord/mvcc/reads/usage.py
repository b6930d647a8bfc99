"""Reports space usage by key prefix, with live data and history counted separately.

The report has one row per folder or group of keys. The keys are scanned in order, so a row is complete at the first key
that does not start with the row's name. Only the largest complete rows are kept, so memory use does not depend on the
number of keys.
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
"""Only this many bytes of a key after the prefix determine its row in the report, because a key can be longer than a
megabyte."""
_STEM: Final = re.compile(rb".+?[-:._|#]|[^0-9]++(?=[0-9])", re.DOTALL)
"""Matches the stem by which keys without `/` are grouped: up to the first separator, as `user:` in `user:17`, or else
up to the first digit, as `job` in `job17`."""
_FOLDER: Final = rb"/*+[^/]++/"
"""Matches one folder level of a key. Leading slashes belong to the first folder and are not a level of their own, or
all keys of Kubernetes would fall into the single folder `/`."""
_RECORDS_AT_ONCE: Final = 32
"""How many record sizes are read in one call. The number is small, because LMDB's binding touches every page of a
value, whose size is not known in advance."""
_KEY, _FOLDER_KIND, _GROUP = map(int, (UsageKind.KEY, UsageKind.FOLDER, UsageKind.GROUP))

_Version = tuple[bytes, Position, bool]
"""`(key, position, is_living)` of a record. `is_living` is True for the key's current version, and False for
history."""


@define(eq=False)
class Usage:
    """One row of the usage report: the totals of a key, folder or group of keys (`usage` in coord.cddl)."""

    name: bytes
    kind: int
    keys: int = 0
    size_bytes: int = 0
    old_versions: int = 0
    history_bytes: int = 0
    only_key: bytes | None = None
    """For a group that so far has exactly one key, that key. If no second one comes, the row is reported under that key
    instead of as a group."""

    def to_wire(self) -> list[bytes | int]:
        """Return the row in the wire format, which is `usage` in coord.cddl."""
        return [self.name, self.kind, self.keys, self.size_bytes, self.old_versions, self.history_bytes]


@define(eq=False)
class Usages:
    """Collects the usage report for the keys under `prefix`. After `finish`, `largest` has the top `limit` rows."""

    prefix: bytes
    depth: int
    limit: int
    largest: list[Usage] = field(factory=list)
    count: int = 0
    """The total number of rows, including those that were dropped from `largest`."""
    total: Usage = field(init=False)
    _folders: re.Pattern[bytes] = field(init=False)
    _open: dict[tuple[bytes, int], Usage] = field(factory=dict)
    """The rows of the usage report that later keys may still count towards. There can be several. For the keys `a:1`,
    `a:2/x` and `a:3`, the row of the group `a:` must stay open while the row of the folder `a:2/` is filled."""
    _too_small_bytes: int = 0

    def __attrs_post_init__(self) -> None:
        self.total = Usage(self.prefix, _GROUP)
        above = min(self.depth, NAME_BYTES_MAX) - 1
        self._folders = re.compile(b"(?:%b){0,%d}+(%b)?" % (_FOLDER, above, _FOLDER))

    def row_of(self, key: bytes) -> Usage:
        """Return the report row that `key` counts towards.

        Call this once per key, in key order, after adding all records of the previous key to their row.
        """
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
        """Complete the report after the last key: total the rows that are still open, and sort the largest rows."""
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
    """Add the sizes of the records in `intervals` to `rows`, for the history from `compacted` to `revision`.

    Entries may be applied between two steps. The caller must ensure that no later compaction removes records meanwhile.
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
    """Yield `(key, position, is_living)` for each record, in key order.

    None is yielded for work that found no record, so that taking a fixed number of items always takes a short time.
    """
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
