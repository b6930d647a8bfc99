"""Quotas on prefixes (S53): each counts the current keys below its prefix, with their bytes and those of their values.

A new quota counts the keys that exist in steps, one for each entry, so that other requests come in between (S39). Its
`cursor` is replicated state. A change below the cursor is counted when it is made, and any other when a step gets
there. So all members have the same count after each entry, and it is never above the true use.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Iterable, Sequence
from itertools import repeat
from operator import add
from typing import Any, Final

from attrs import define, field

from coord.codec import decode_trusted, encode
from coord.errors import NotFound, QuotaExceeded, ResourceExhausted
from coord.limits import (
    ALLOWANCE_RATIO,
    ALLOWANCE_WRITE_BYTES,
    QUOTA_ALLOWANCE_BYTES_MIN,
    QUOTA_ALLOWANCE_KEYS_MIN,
    QUOTA_LASTING_RATIO,
    QUOTA_MOVE_BYTES,
    QUOTAS_MAX,
)
from coord.mvcc.apply_result import PutRun
from coord.mvcc.backend import Backend, Table
from coord.mvcc.index.key_index import KeyIndex, sizes_of
from coord.mvcc.slicing import SliceBudget, Steps
from coord.mvcc.writes.admission import is_of_worker
from coord.mvcc.writes.writer import Growth, Writer
from coord.protocol.features import LASTING_BYTES
from coord.protocol.intervals import prefix_interval

COUNT_KEYS = 4_096
"""How many keys a step counts, in about 4 ms. A change needs a cluster version. Simulators lower it."""
_ABOVE_PREFIXES: Final = b"\xff" * 256


@define
class Measure:
    """The bytes of a quota, or its keys."""

    limit: int = 0
    """0 is none."""
    used: int = 0
    borrowed: int = 0
    """How much of the allowance is taken. `used - limit` would not do: a quota can be set far below the use."""

    def exceeds(self, added: int) -> bool:
        """Return True if this is growth that ends above the limit."""
        return added > 0 and 0 < self.limit < self.used + added

    def can_borrow(self, added: int, allowance_min: int, share: float) -> bool:
        """Return True if what is left of a share of the allowance is enough."""
        return self._borrowed_with(added) <= share * max(self.limit * ALLOWANCE_RATIO, allowance_min)

    def add(self, added: int, *, borrows: bool) -> None:
        """Count a change. What shrinks gives the allowance back first."""
        if self.limit and (borrows or added < 0):
            self.borrowed = self._borrowed_with(added)
        self.used += added

    def _borrowed_with(self, added: int) -> int:
        return max(0, self.borrowed + max(0, self.used + added - self.limit) - max(0, self.used - self.limit))


@define(eq=False)
class Quota:
    """The limits of a prefix, and its use."""

    prefix: bytes
    size: Measure = field(factory=Measure)
    keys: Measure = field(factory=Measure)
    cursor: bytes | None = b""
    """The keys from here on are not counted yet. None if all are."""

    def check(self, added_bytes: int, added_keys: int, share: float = 0.0) -> None:
        """Raise `QuotaExceeded` if a write may not add so much. It may use that `share` of the allowance."""
        may_borrow = share and added_bytes <= ALLOWANCE_WRITE_BYTES
        for unit, measure, added, least in (
            ("bytes", self.size, added_bytes, QUOTA_ALLOWANCE_BYTES_MIN),
            ("keys", self.keys, added_keys, QUOTA_ALLOWANCE_KEYS_MIN),
        ):
            if measure.exceeds(added) and not (may_borrow and measure.can_borrow(added, least, share)):
                use = f"{'' if self.cursor is None else 'at least '}{measure.used:,} of {measure.limit:,} {unit}"
                raise QuotaExceeded(
                    f"coord: quota exceeded: the prefix {_shown(self.prefix)} uses {use}, and this write would add "
                    f"{added:,}: delete keys there, or have root raise the quota",
                    self.prefix,
                    unit,
                    measure.used,
                    measure.limit,
                )

    def to_row(self) -> list[Any]:
        """Return all its state but the prefix."""
        size = self.size
        keys = self.keys
        return [[size.limit, size.used, size.borrowed], [keys.limit, keys.used, keys.borrowed], self.cursor]

    def to_wire(self) -> list[Any]:
        """Return `quota` of coord.cddl."""
        return [self.prefix, self.size.used, self.keys.used, self.size.limit, self.keys.limit, self.cursor is not None]


@define
class Quotas:
    """All quotas. Prefixes can be nested, and a key counts for each quota above it."""

    backend: Backend
    index: KeyIndex
    budget: SliceBudget
    by_prefix: dict[bytes, Quota] = field(factory=dict)
    counting: set[bytes] = field(factory=set)
    """The prefixes whose count is not finished."""
    refusals: int = 0
    """How many writes were refused since the start. This is for metrics only."""
    _bounds: list[bytes] = field(factory=list)
    _above: list[tuple[Quota, ...]] = field(factory=lambda: [()])
    """The quotas of a key are `_above[bisect(_bounds, key)]`, the outermost first."""
    _dirty: dict[bytes, Quota] = field(factory=dict)
    _reserved_bytes: int = 0
    _reserved_keys: int = 0

    def load(self) -> None:
        """Load the stored rows."""
        for prefix, row in self.backend.rows(Table.QUOTAS):
            size, keys, cursor = decode_trusted(row)
            self.by_prefix[prefix] = Quota(prefix, Measure(*size), Measure(*keys), cursor)
        self.counting = {prefix for prefix, quota in self.by_prefix.items() if quota.cursor is not None}
        self._sort()

    def flush(self) -> None:
        """Write the rows that have changed."""
        for prefix, quota in self._dirty.items():
            self.backend.put_row(Table.QUOTAS, prefix, encode(quota.to_row()))
        self._dirty = {}

    def copy(self) -> list[Any]:
        """Return all state, equally on all members."""
        return [[prefix, *self.by_prefix[prefix].to_row()] for prefix in sorted(self.by_prefix)]

    def change(self, prefix: bytes, bytes_max: int, keys_max: int) -> None:
        """Set the limits of a prefix. Without any, remove its quota. Raises `ApiError`, and then changes nothing."""
        quota = self.by_prefix.get(prefix)
        if not bytes_max and not keys_max:
            if quota is None:
                raise NotFound(f"coord: the prefix {_shown(prefix)} has no quota: 'coord quota list' shows all")
            self.remove([prefix])
            return
        if quota is None:
            if len(self.by_prefix) >= QUOTAS_MAX:
                raise ResourceExhausted(f"coord: there can be {QUOTAS_MAX} quotas: remove some first")
            quota = self.by_prefix[prefix] = Quota(prefix)
            self._sort()
            self._count_step(quota)
        quota.size = Measure(bytes_max, quota.size.used)
        quota.keys = Measure(keys_max, quota.keys.used)
        self._dirty[prefix] = quota

    def remove(self, prefixes: Iterable[bytes]) -> None:
        """Remove quotas that exist."""
        for prefix in prefixes:
            del self.by_prefix[prefix]
            self._dirty.pop(prefix, None)
            self.counting.discard(prefix)
            self.backend.put_row(Table.QUOTAS, prefix, None)
        self._sort()

    def count_step(self) -> None:
        """Count the next keys of the first quota that needs it."""
        if self.counting:
            self._count_step(self.by_prefix[min(self.counting)])

    def _count_step(self, quota: Quota) -> None:
        start, end = prefix_interval(quota.prefix)
        keys = self.index.keys.slice(quota.cursor or start, end, COUNT_KEYS)
        quota.size.used += self.index.total_size(keys)
        quota.keys.used += len(keys)
        quota.cursor = keys[-1] + b"\0" if len(keys) == COUNT_KEYS else None
        (self.counting.discard if quota.cursor is None else self.counting.add)(quota.prefix)
        self._dirty[quota.prefix] = quota
        self.budget.work += len(keys) >> 2

    def _sort(self) -> None:
        """Divide all keys into intervals with the same quotas."""
        bounds: list[bytes] = []
        above: list[tuple[Quota, ...]] = [()]
        for prefix in (*sorted(self.by_prefix), _ABOVE_PREFIXES):
            outer = above[-1]
            while outer and not prefix.startswith(outer[-1].prefix):
                end = prefix_interval(outer[-1].prefix)[1]
                outer = outer[:-1]
                assert end is not None  # or this prefix would begin with that one
                bounds.append(end)
                above.append(outer)
            if prefix in self.by_prefix:
                bounds.append(prefix)
                above.append((*outer, self.by_prefix[prefix]))
        self._bounds = bounds
        self._above = above
        self.budget.work += len(bounds) >> 2

    def charge(self, writer: Writer, write: list[Any] | None, version: int) -> Steps[None]:
        """Count the draft of a write. Raises `QuotaExceeded`, and then counts nothing. Without `write`, all fits."""
        sums = yield from self._sum(writer.growth())
        for quota, (added_bytes, added_keys, _, _) in sums.items():
            if write is not None and (quota.size.exceeds(added_bytes) or quota.keys.exceeds(added_keys)):
                quota.check(added_bytes, added_keys, (yield from _share_of_allowance(writer, write, version)))
        for quota, (_, _, added_bytes, added_keys) in sums.items():
            if added_bytes or added_keys:
                quota.size.add(added_bytes, borrows=write is not None)
                quota.keys.add(added_keys, borrows=write is not None)
                self._dirty[quota.prefix] = quota

    def check_import(self, puts: Iterable[Sequence[Any]]) -> Steps[None]:
        """Raise `QuotaExceeded` unless these puts fit. They are applied in parts, so what some free does not count."""
        for quota, (added_bytes, added_keys, _, _) in (yield from self._sum(map(self._most_growth, puts))).items():
            quota.check(added_bytes, added_keys)

    def _most_growth(self, put: Sequence[Any]) -> Growth:
        key, value, _ = put
        old_size = self.index.size(key)
        return key, max(0, len(key) + len(value) - old_size), int(not old_size)

    def _sum(self, changes: Iterable[Growth]) -> Steps[dict[Quota, list[int]]]:
        """Return the bytes and the keys that these add to each quota, and then the part that is below its cursor."""
        sums: dict[Quota, list[int]] = {}
        for key, added_bytes, added_keys in changes:
            work = 1
            for quota in self._above[bisect(self._bounds, key)]:
                work += 1
                total = sums.setdefault(quota, [0, 0, 0, 0])
                total[0] += added_bytes
                total[1] += added_keys
                if quota.cursor is None or key < quota.cursor:
                    total[2] += added_bytes
                    total[3] += added_keys
            if self.budget.should_yield(work >> 1):
                yield
        return sums

    # Runs of plain puts. They are most writes, so these two make no call for a put.

    def reserve(self, run: Sequence[Any]) -> bool:
        """Return True if a run of puts (coord.cddl) certainly fits, after all that were reserved since `count_run`."""
        keys = run[1::2]
        added_bytes = self._reserved_bytes + sum(map(len, run[1:]))
        added_keys = self._reserved_keys + len(keys)
        for place in map(bisect, repeat(self._bounds), keys):
            for quota in self._above[place]:
                size = quota.size
                count = quota.keys
                if 0 < size.limit < size.used + added_bytes or 0 < count.limit < count.used + added_keys:
                    return False
        self._reserved_bytes = added_bytes
        self._reserved_keys = added_keys
        return True

    def count_run(self, puts: PutRun) -> None:
        """Count puts that were reserved. Their quotas are below the limits, so nothing is borrowed."""
        self._reserved_bytes = self._reserved_keys = 0
        keys = puts.keys
        above = self._above
        places = map(bisect, repeat(self._bounds), keys)
        sizes = map(add, map(len, keys), map(len, puts.values))
        # After a failed put there are fewer old states than puts.
        for key, place, size, old_size in zip(keys, places, sizes, sizes_of(puts.old_states), strict=False):
            for quota in above[place] if size != old_size else ():
                if quota.cursor is None or key < quota.cursor:
                    quota.size.used += size - old_size
                    quota.keys.used += not old_size
                    self._dirty[quota.prefix] = quota


def _share_of_allowance(writer: Writer, write: list[Any], version: int) -> Steps[float]:
    """Return how much of the allowance may be taken after a write.

    A claim adds to the record of its item, which stays if the work fails. With all of the allowance, such records would
    leave none for locks, for jobs, and for the claims that could drain the queue.
    """
    if not is_of_worker(write):
        return 0.0
    is_fenced = write[2] is not None
    if LASTING_BYTES.is_on(version) and not is_fenced and (yield from writer.lasting_growth()) > QUOTA_MOVE_BYTES:
        return QUOTA_LASTING_RATIO
    return 1.0


def _shown(prefix: bytes) -> str:
    return prefix.decode("utf-8", "backslashreplace")
