"""What a user may do with keys and leases, from the permissions of all its roles.

Each member judges each write, so the most frequent ones get their answer from a few comparisons. What these do not
allow is judged interval by interval, which costs ten times as much, and tells what is missing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from attrs import define, field

from coord.mvcc.leases import NEVER, LeaseTable, Mark
from coord.mvcc.slicing import SliceBudget, Steps
from coord.protocol.intervals import FROM_KEY, Interval, IntervalSet
from coord.protocol.ops import Method, Op
from coord.protocol.requests import Access
from coord.types import PermissionType

LEASES_KNOWN_MAX: Final = 10_000
_PUT: Final = int(Op.PUT)
_DELETE: Final = int(Op.DELETE_RANGE)
_RANGE: Final = int(Op.RANGE)
_TXNS: Final = (int(Op.TXN), int(Method.TXN))
_FEW: Final = 8
"""In a longer branch, the puts are judged together."""
EVERYTHING: Final[Interval] = (b"", None)
NOTHING: Final[Interval] = (b"", b"")


@define
class MergedPermissions:
    """The keys that a user may read and write. Call `settle` after the last permission is added."""

    leases: LeaseTable
    reads: IntervalSet = field(factory=IntervalSet)
    writes: IntervalSet = field(factory=IntervalSet)
    is_root: bool = False
    may_copy: bool = False
    """The user may save the whole state."""
    gets: Interval = NOTHING
    puts: Interval = NOTHING
    """The first interval of each. Most users have no other, and so one look is enough."""
    _held: dict[int, Mark] = field(factory=dict)
    """Leases of which the user may write all keys up to a mark."""
    _barred: tuple[int, bytes] = (0, b"")
    """A lease, and a key that it had and that the user may not write. A repeated refusal then costs nothing."""

    def add(self, kind: int, start: bytes, end: bytes | None) -> None:
        """Add a permission."""
        self._barred = (0, b"")
        if kind != PermissionType.WRITE:
            self.reads.add(start, end)
        if kind != PermissionType.READ:
            self.writes.add(start, end)

    def settle(self) -> MergedPermissions:
        """Get ready for questions."""
        self.gets, self.puts = (EVERYTHING, EVERYTHING) if self.is_root else (self.reads.first, self.writes.first)
        return self

    def has(self, access: Access, start: bytes, end: bytes | None) -> bool:
        """Return True if the user may do this with all keys of an interval."""
        return self.is_root or (self.reads if access is Access.READ else self.writes).covers(start, end)

    def may_get(self, key: bytes) -> bool:
        """Return True if the user may certainly read a key."""
        start, end = self.gets
        return start <= key and (end is None or key < end)

    def may_put(self, least: bytes, most: bytes) -> bool:
        """Return True if the user may certainly write all keys from `least` to `most`."""
        start, end = self.puts
        return start <= least and (end is None or most < end)

    def may_hold(self, lease: int) -> bool:
        """Return True if the user may write all keys of a lease. Only those that are new to it are looked at."""
        known, mark = self._held.get(lease, NEVER), self.leases.mark(lease)
        if known == mark:
            return True
        if self._barred[0] == lease and self.leases.has(*self._barred):
            return False
        for key in () if self.is_root else self.leases.joined(lease, known):
            if not self.may_put(key, key) and key not in self.writes:
                self._barred = lease, key
                return False
        self._hold(lease)
        return True

    def look_at(self, lease: int, budget: SliceBudget) -> Steps[bool]:
        """Return `may_hold` in slices, and remember the result for it. No key may be attached in between."""
        for key in () if self.is_root else self.leases.joined(lease, self._held.get(lease, NEVER)):
            if not self.may_put(key, key) and key not in self.writes:
                self._barred = lease, key
                return False
            if budget.should_yield(1):
                yield
        self._hold(lease)
        return True

    def _hold(self, lease: int) -> None:
        if len(self._held) >= LEASES_KNOWN_MAX:
            self._held.clear()
        self._held[lease] = self.leases.mark(lease)

    def allows(self, op: int, arguments: Sequence[Any]) -> bool:
        """Return True if the user may certainly make this checked write or read."""
        count = len(arguments)
        if op == _PUT:
            if count > 2 and arguments[2] and not self.may_hold(arguments[2]):
                return False
            # `prev_kv` and `ignore_value` reveal the old value.
            if count > 3 and any(arguments[3:5]) and not self.may_get(arguments[0]):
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
