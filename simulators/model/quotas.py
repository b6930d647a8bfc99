"""A naive model of quotas. It keeps no count: whenever it needs the use of a prefix, it adds up the keys."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from attrs import define, field

from coord.mvcc import quotas as real
from simulators.model.auth import require
from simulators.model.store import ALLOWED_BYTES, State

Amounts = list[int]
"""Bytes and keys."""


@define
class _Quota:
    limits: Amounts
    borrowed: Amounts = field(factory=lambda: [0, 0])
    cursor: bytes | None = b""


@define
class Quotas:
    """The quotas by prefix. Four constants are those of coord, because the simulator makes them small."""

    by_prefix: dict[bytes, _Quota] = field(factory=dict)

    def change(self, state: State, prefix: bytes, *limits: int) -> None:
        """Set or remove a quota. Raises `Refused`."""
        if not any(limits):
            require(self.by_prefix.pop(prefix, None), "a quota")
        elif prefix in self.by_prefix:
            self.by_prefix[prefix] = _Quota([*limits], cursor=self.by_prefix[prefix].cursor)
        else:
            self.by_prefix[prefix] = _Quota([*limits])
            self.count_step(state, prefix)

    def count_step(self, state: State, prefix: bytes = b"") -> None:
        """Move the cursor of a quota, or of the first one that has a cursor."""
        for name, quota in sorted(self.by_prefix.items()):
            if quota.cursor is not None and prefix in (b"", name):
                keys = sorted(key for key in state if key.startswith(name) and key >= quota.cursor)
                quota.cursor = keys[real.COUNT_KEYS - 1] + b"\0" if len(keys) >= real.COUNT_KEYS else None
                return

    def charge(self, before: State, after: State, *, is_worker: bool, is_import: bool, may_last: bool) -> None:
        """Take what a write borrows of the allowances, or give it back. Raises `Refused`, and then changes nothing."""
        borrowed = []
        is_move = _lasting_bytes(after) - _lasting_bytes(before) <= vars(real)["QUOTA_MOVE_BYTES"]
        share = 1 if may_last or is_move else 1 / 4
        for prefix, quota in self.by_prefix.items():
            old = use_of(before, prefix, quota.cursor)
            new = use_of(after, prefix, quota.cursor)
            added = [one - other for one, other in zip(use_of(after, prefix), use_of(before, prefix), strict=True)]
            for unit, least in enumerate(vars(real)[f"QUOTA_ALLOWANCE_{name}_MIN"] for name in ("BYTES", "KEYS")):
                if not (limit := quota.limits[unit]):
                    continue
                beyond = quota.borrowed[unit] - max(0, old[unit] - limit)
                if not is_import and added[unit] > 0 and old[unit] + added[unit] > limit:
                    require(is_worker and added[0] <= ALLOWED_BYTES, "room in the quota")
                    allowance = share * max(limit / 4, least)
                    require(beyond + old[unit] + added[unit] - limit <= allowance, "room in the allowance")
                if not is_import or new[unit] < old[unit]:
                    borrowed.append((quota, unit, max(0, beyond + max(0, new[unit] - limit))))
        for quota, unit, amount in borrowed:
            quota.borrowed[unit] = amount

    def check_import(self, state: State, puts: Iterable[list[Any]]) -> None:
        """Raise `Refused` unless there is room for all that these puts add, whatever others of them free."""
        sizes = {key: len(key) + len(pair[5]) for key, pair in state.items()}
        grown = [(key, max(0, len(key) + len(value) - sizes.get(key, 0)), key not in sizes) for key, value, _ in puts]
        for prefix, quota in self.by_prefix.items():
            for unit, used in enumerate(use_of(state, prefix, quota.cursor)):
                added = sum(amounts[unit] for key, *amounts in grown if key.startswith(prefix))
                require(not added or not 0 < quota.limits[unit] < used + added, "room in the quota")

    def rows(self, state: State) -> list[Any]:
        """Return what `Quotas.copy` of a member must return."""
        return [
            [
                prefix,
                *map(list, zip(one.limits, use_of(state, prefix, one.cursor), one.borrowed, strict=True)),
                one.cursor,
            ]
            for prefix, one in sorted(self.by_prefix.items())
        ]


def _lasting_bytes(state: State) -> int:
    return use_of({key: pair for key, pair in state.items() if not pair[4]}, b"")[0]


def use_of(state: State, prefix: bytes, cursor: bytes | None = None) -> Amounts:
    """Return the use of the keys below a prefix and before a cursor."""
    pairs = [pair for key, pair in state.items() if key.startswith(prefix) and (cursor is None or key < cursor)]
    return [sum(len(pair[0]) + len(pair[5]) for pair in pairs), len(pairs)]
