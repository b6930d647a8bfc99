"""Quotas on key prefixes (S53). Each limits the number of live keys under a prefix, and their size with values.

A new quota counts the existing keys in steps, one per log entry, so that other requests are served in between (S39).
Its `cursor` marks the progress, and is replicated state. A change to a key below the cursor is counted when it is made,
and any other when the count reaches that key. So all members have the same count after each entry, and it never exceeds
the true usage.

Writes for locks, queues and jobs may exceed a full quota by a bounded "allowance", so that workers can still drain a
queue.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Iterable, Sequence
from itertools import repeat
from operator import add
from typing import Any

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
"""How many existing keys a new quota counts per log entry, which takes about 4 ms. All members must agree on this, so
changing it needs a new cluster version. Simulators lower it."""


@define
class Measure:
    """The limit and usage of one dimension of a quota: either bytes or the number of keys."""

    limit: int = 0
    """The most that may be used, or 0 for no limit."""
    used: int = 0
    borrowed: int = 0
    """How much of the allowance, the headroom above the limit for locks and queue workers, is in use. It cannot be
    computed as `used - limit`, because a quota can be set far below the current usage."""

    def exceeds(self, added: int) -> bool:
        """Return True if `added` is positive and would take the usage above the limit."""
        return added > 0 and 0 < self.limit < self.used + added

    def can_borrow(self, added: int, allowance_min: int, share: float) -> bool:
        """Return True if `added` fits into the fraction `share` of the allowance, the headroom above the limit."""
        return self._borrowed_with(added) <= share * max(self.limit * ALLOWANCE_RATIO, allowance_min)

    def add(self, added: int, *, borrows: bool) -> None:
        """Add `added` to the usage. With `borrows`, growth above the limit is charged to the allowance.

        A negative change pays back the allowance first.
        """
        if self.limit and (borrows or added < 0):
            self.borrowed = self._borrowed_with(added)
        self.used += added

    def _borrowed_with(self, added: int) -> int:
        return max(0, self.borrowed + max(0, self.used + added - self.limit) - max(0, self.used - self.limit))


@define(eq=False)
class Quota:
    """The limits of one key prefix, and its current usage."""

    prefix: bytes
    size: Measure = field(factory=Measure)
    keys: Measure = field(factory=Measure)
    cursor: bytes | None = b""
    """The key at which the initial count of existing keys continues, or None once that count is complete."""

    def check(self, added_bytes: int, added_keys: int, share: float = 0.0) -> None:
        """Raise `QuotaExceeded` if a write may not add this many bytes and keys.

        `share` is the fraction of the allowance, the headroom above the limit, that the write may use.
        """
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
        """Return the quota's limits, its usage and the progress of its initial count of keys, in their stored form.

        The quota's prefix is not included, because it is the key of the row.
        """
        size = self.size
        keys = self.keys
        return [[size.limit, size.used, size.borrowed], [keys.limit, keys.used, keys.borrowed], self.cursor]

    def to_wire(self) -> list[Any]:
        """Return the quota in the wire format, which is `quota` in coord.cddl."""
        return [self.prefix, self.size.used, self.keys.used, self.size.limit, self.keys.limit, self.cursor is not None]


@define
class Quotas:
    """All quotas. Prefixes can be nested, and a key counts towards every quota whose prefix it starts with."""

    backend: Backend
    index: KeyIndex
    budget: SliceBudget
    by_prefix: dict[bytes, Quota] = field(factory=dict)
    counting: set[bytes] = field(factory=set)
    """The prefixes of the quotas that are still counting their existing keys."""
    refusals: int = 0
    """How many writes a quota has refused since the node started or last installed a snapshot. This is for metrics
    only."""
    _bounds: list[bytes] = field(factory=list)
    _above: list[tuple[Quota, ...]] = field(factory=lambda: [()])
    """A lookup table: `_above[bisect(_bounds, key)]` gives the quotas that apply to `key`, shortest prefix first."""
    _dirty: dict[bytes, Quota] = field(factory=dict)
    _reserved_bytes: int = 0
    _reserved_keys: int = 0

    def load(self) -> None:
        """Load all quotas from the backend."""
        for prefix, row in self.backend.rows(Table.QUOTAS):
            size, keys, cursor = decode_trusted(row)
            self._add(Quota(prefix, Measure(*size), Measure(*keys), cursor))
        self.counting = {prefix for prefix, quota in self.by_prefix.items() if quota.cursor is not None}

    def flush(self) -> None:
        """Write the quotas whose limits or usage have changed since the last call to the backend."""
        for prefix, quota in self._dirty.items():
            self.backend.put_row(Table.QUOTAS, prefix, encode(quota.to_row()))
        self._dirty = {}

    def copy(self) -> list[Any]:
        """Return the state of all quotas, sorted so that it is identical on all members, for the hash check."""
        return [[prefix, *self.by_prefix[prefix].to_row()] for prefix in sorted(self.by_prefix)]

    def change(self, prefix: bytes, bytes_max: int, keys_max: int) -> None:
        """Set the limits of a prefix, or remove its quota if both are 0. On `ApiError`, nothing has changed."""
        quota = self.by_prefix.get(prefix)
        if not bytes_max and not keys_max:
            if quota is None:
                raise NotFound(f"coord: the prefix {_shown(prefix)} has no quota: 'coord quota list' shows all")
            self.remove([prefix])
            return
        if quota is None:
            if len(self.by_prefix) >= QUOTAS_MAX:
                raise ResourceExhausted(f"coord: there can be {QUOTAS_MAX} quotas: remove some first")
            quota = Quota(prefix)
            self._add(quota)
            self._count_step(quota)
        quota.size = Measure(bytes_max, quota.size.used)
        quota.keys = Measure(keys_max, quota.keys.used)
        self._dirty[prefix] = quota

    def remove(self, prefixes: Iterable[bytes]) -> None:
        """Remove quotas that exist."""
        for prefix in prefixes:
            self._drop(self.by_prefix[prefix])
            self._dirty.pop(prefix, None)
            self.counting.discard(prefix)
            self.backend.put_row(Table.QUOTAS, prefix, None)

    def count_step(self) -> None:
        """Count the next batch of existing keys for the first quota whose initial count is incomplete."""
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

    # A quota changes only its own part of the lookup table. Rebuilding the table would make setting many quotas take
    # quadratic time.

    def _add(self, quota: Quota) -> None:
        self.by_prefix[quota.prefix] = quota
        places = self._places(quota.prefix)
        # The quotas of the enclosing prefixes come first, and are the same in all of these intervals.
        depth = sum(quota.prefix.startswith(other.prefix) for other in self._above[places.start])
        for place in places:
            above = self._above[place]
            self._above[place] = (*above[:depth], quota, *above[depth:])

    def _drop(self, quota: Quota) -> None:
        del self.by_prefix[quota.prefix]
        places = self._places(quota.prefix)
        for place in places:
            self._above[place] = tuple(other for other in self._above[place] if other is not quota)
        for place in (places.stop, places.start):
            if place < len(self._above) and self._above[place] == self._above[place - 1]:
                del self._bounds[place - 1], self._above[place]

    def _places(self, prefix: bytes) -> range:
        """Return the places in the lookup table of the keys under `prefix`, after splitting it at both their ends."""
        start, end = prefix_interval(prefix)
        places = range(self._split(start), len(self._above) if end is None else self._split(end))
        self.budget.work += len(places) >> 2
        return places

    def _split(self, key: bytes) -> int:
        """Make an interval of the lookup table begin at `key`, and return its place."""
        place = bisect(self._bounds, key)
        if place and self._bounds[place - 1] == key:
            return place
        self._bounds.insert(place, key)
        self._above.insert(place, self._above[place])
        return place + 1

    def charge(self, writer: Writer, write: list[Any] | None, version: int) -> Steps[None]:
        """Charge the writer's uncommitted changes to their quotas. On `QuotaExceeded`, nothing is charged.

        If `write` is None, as for a part of an import, the limits are not enforced.
        """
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
        """Raise `QuotaExceeded` unless all puts of an import fit into the quotas.

        An import is applied in parts, so space that some of its puts free is not credited to the others.
        """
        for quota, (added_bytes, added_keys, _, _) in (yield from self._sum(map(self._most_growth, puts))).items():
            quota.check(added_bytes, added_keys)

    def _most_growth(self, put: Sequence[Any]) -> Growth:
        key, value, _ = put
        old_size = self.index.size(key)
        return key, max(0, len(key) + len(value) - old_size), int(not old_size)

    def _sum(self, changes: Iterable[Growth]) -> Steps[dict[Quota, list[int]]]:
        """Total the changes per quota, as `[bytes, keys, counted bytes, counted keys]`.

        The last two leave out the keys that a new quota's initial count of existing keys has not reached yet.
        """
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

    # The fast path for batches of plain puts. These are most writes, so `reserve` and `count_run` avoid a Python
    # function call per put.

    def reserve(self, run: Sequence[Any]) -> bool:
        """Reserve quota for a batch of plain puts, and return True, if it certainly fits.

        The estimate is conservative, and includes everything reserved since the last `count_run`.
        """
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
        """Charge applied puts that `reserve` accepted. They fit within the limits, so no allowance is used."""
        self._reserved_bytes = self._reserved_keys = 0
        keys = puts.keys
        above = self._above
        places = map(bisect, repeat(self._bounds), keys)
        sizes = map(add, map(len, keys), map(len, puts.values))
        # Do not zip strictly: if a put of the batch failed, `old_states` covers only the puts before it, and only those
        # are charged.
        for key, place, size, old_size in zip(keys, places, sizes, sizes_of(puts.old_states), strict=False):
            for quota in above[place] if size != old_size else ():
                if quota.cursor is None or key < quota.cursor:
                    quota.size.used += size - old_size
                    quota.keys.used += not old_size
                    self._dirty[quota.prefix] = quota


def _share_of_allowance(writer: Writer, write: list[Any], version: int) -> Steps[float]:
    """Return the fraction of the allowance, the headroom above a full quota, that this write may use.

    Only writes for locks, jobs and queues get any. Claiming a queue item enlarges the item's record, and that growth
    stays if the work fails. So such writes get only a part of the allowance. Otherwise they could use it up, and leave
    none for locks, for jobs, and for the claims that could drain the queue.
    """
    if not is_of_worker(write):
        return 0.0
    is_fenced = write[2] is not None
    if LASTING_BYTES.is_on(version) and not is_fenced and (yield from writer.lasting_growth()) > QUOTA_MOVE_BYTES:
        return QUOTA_LASTING_RATIO
    return 1.0


def _shown(prefix: bytes) -> str:
    return prefix.decode("utf-8", "backslashreplace")
