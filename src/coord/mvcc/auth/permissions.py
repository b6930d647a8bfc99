"""The permissions of all roles of one user, merged into intervals of keys.

Every member checks every write, so the most frequent requests have a fast path of a few comparisons. A request that the
fast path does not allow is checked interval by interval in `store.py`. That costs ten times as much, and can name the
missing permission.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from attrs import define, field

from coord.limits import LEASES_CACHED_MAX
from coord.mvcc.leases.table import NEVER, LeaseTable, LeaseVersion
from coord.mvcc.slicing import SliceBudget, Steps
from coord.protocol.intervals import FROM_KEY, Interval, IntervalSet
from coord.protocol.ops import Method, Op
from coord.protocol.requests import Access
from coord.types import PermissionType

_PUT: Final = int(Op.PUT)
_DELETE: Final = int(Op.DELETE_RANGE)
_RANGE: Final = int(Op.RANGE)
_TXNS: Final = (int(Op.TXN), int(Method.TXN))
_FEW: Final = 8
"""In a transaction branch with more operations than this, the plain puts are checked together, by their lowest and
highest key."""
EVERYTHING: Final[Interval] = (b"", None)
NOTHING: Final[Interval] = (b"", b"")


@define
class MergedPermissions:
    """The keys that a user may read and write. Call `finish` after the last `add`."""

    leases: LeaseTable
    reads: IntervalSet = field(factory=IntervalSet)
    writes: IntervalSet = field(factory=IntervalSet)
    is_root: bool = False
    gets: Interval = NOTHING
    puts: Interval = NOTHING
    """The first key interval that the user may write, just as `gets` is the first that the user may read. Most users
    have only one of each, so the fast path of permission checks looks only at `gets` and `puts`."""
    _verified: dict[int, LeaseVersion] = field(factory=dict)
    """A cache: for each lease, the `LeaseVersion` up to which the user was found to have write permission on all
    attached keys."""
    _denied: tuple[int, bytes] = (0, b"")
    """The last refusal: a lease, and a key of it that the user may not write. While the key stays attached, repeating
    the refusal needs no scan."""

    def add(self, kind: int, start: bytes, end: bytes | None) -> None:
        """Add a permission."""
        self._denied = (0, b"")
        if kind != PermissionType.WRITE:
            self.reads.add(start, end)
        if kind != PermissionType.READ:
            self.writes.add(start, end)

    def finish(self) -> MergedPermissions:
        """Prepare the fast path after the last `add`, and return `self`."""
        self.gets, self.puts = (EVERYTHING, EVERYTHING) if self.is_root else (self.reads.first, self.writes.first)
        return self

    def has(self, access: Access, start: bytes, end: bytes | None) -> bool:
        """Return True if the user has the permission `access` on all keys in `[start, end)`."""
        return self.is_root or (self.reads if access is Access.READ else self.writes).covers(start, end)

    def may_get(self, key: bytes) -> bool:
        """Return True if the fast path allows reading `key`. False means that the full check must decide."""
        start, end = self.gets
        return start <= key and (end is None or key < end)

    def may_put(self, least: bytes, most: bytes) -> bool:
        """Return True if the user's first writable interval contains all keys from `least` to `most`.

        This is a fast path. False means that the full permission check must decide.
        """
        start, end = self.puts
        return start <= least and (end is None or most < end)

    def may_write_lease(self, lease: int) -> bool:
        """Return True if the user may write all keys of a lease. Keys verified by earlier calls are skipped."""
        verified = self._verified.get(lease, NEVER)
        version = self.leases.version(lease)
        if verified == version:
            return True
        if self._denied[0] == lease and self.leases.has(*self._denied):
            return False
        for key in () if self.is_root else self.leases.attached_since(lease, verified):
            if not self.may_put(key, key) and key not in self.writes:
                self._denied = lease, key
                return False
        self._remember(lease, version)
        return True

    def unverified_keys(self, lease: int) -> int:
        """Return how many keys `may_write_lease` would have to check."""
        if self.is_root or (self._denied[0] == lease and self.leases.has(*self._denied)):
            return 0
        return self.leases.count_since(lease, self._verified.get(lease, NEVER))

    def verify_lease(self, lease: int, budget: SliceBudget) -> Steps[bool]:
        """Return True if the user may write all keys attached to `lease`, and cache the result.

        Unlike `may_write_lease`, this yields to the event loop regularly, so the lease's keys may change meanwhile.
        """
        version = self.leases.version(lease)
        for key in list(self.leases.attached_since(lease, self._verified.get(lease, NEVER))):
            if not self.may_put(key, key) and key not in self.writes and self.leases.has(lease, key):
                self._denied = lease, key
                return False
            if budget.should_yield(1):
                yield
        self._remember(lease, version)
        return True

    def _remember(self, lease: int, version: LeaseVersion) -> None:
        if len(self._verified) >= LEASES_CACHED_MAX:
            self._verified.clear()
        self._verified[lease] = version

    def allows(self, op: int, arguments: Sequence[Any]) -> bool:
        """Return True if the fast path allows this validated request. False means that the full check must decide."""
        count = len(arguments)
        if op == _PUT:
            if count > 2 and arguments[2] and not self.may_write_lease(arguments[2]):
                return False
            # `prev_kv`, `ignore_value` and `add` reveal the old value, so they need read permission too.
            if count > 3 and (any(arguments[3:5]) or any(arguments[6:])) and not self.may_get(arguments[0]):
                return False
            return self.may_put(arguments[0], arguments[0])
        if op == _RANGE:
            return self._may_read(arguments[0], arguments[1] if count > 1 else b"")
        if op in _TXNS:
            return self._allows_txn(*arguments)
        return op == _DELETE and count == 1 and self.may_put(arguments[0], arguments[0])

    def _may_read(self, key: bytes, range_end: bytes) -> bool:
        start, end = self.gets
        return start <= key and (end is None or (FROM_KEY < range_end <= end if range_end else key < end))

    def _allows_txn(self, compares: Sequence[Any], *branches: Sequence[Any]) -> bool:
        for compare in compares:
            if not self._may_read(compare[2], compare[4] if len(compare) > 4 else b""):
                return False
        for branch in branches:
            rest = branch
            if len(branch) > _FEW:
                puts = [arguments[0] for op, arguments in branch if op == _PUT and len(arguments) == 2]
                if puts and not self.may_put(min(puts), max(puts)):
                    return False
                rest = [one for one in branch if one[0] != _PUT or len(one[1]) != 2] if len(puts) < len(branch) else ()
            for op, arguments in rest:
                if not self.allows(op, arguments):
                    return False
        return True
