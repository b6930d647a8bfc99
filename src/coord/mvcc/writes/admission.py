"""Checks that the cluster version supports a write (S15), and that the store has space for it (S16).

The check runs before the write is proposed, and again when it is applied.

A store that a queue has filled regains space only if workers can still claim and finish items. So their writes have an
allowance beyond the space quota. The node recognizes such writes by their form, which also works for workers of earlier
releases.
"""

from __future__ import annotations

from typing import Any, Final

from coord import errors
from coord.limits import ALLOWANCE_WRITE_BYTES
from coord.mvcc.cluster import ClusterState
from coord.protocol.features import (
    ALLOWANCE,
    IMPORTS,
    QUOTAS,
    REGISTERED_KEYS,
    REVERTS,
    SPARED_LEASES,
    USER_LIMITS,
    USERS,
    Feature,
)
from coord.protocol.intervals import each_operation
from coord.protocol.ops import AUTH_CHANGES, IMPORTING, Op

REQUIRED_FEATURE: Final[dict[int, tuple[Feature, str]]] = {
    **dict.fromkeys(AUTH_CHANGES, (USERS, "users")),
    **dict.fromkeys(IMPORTING, (IMPORTS, "large imports and imports with leases")),
    Op.IMPORT_SPARE: (SPARED_LEASES, "large imports that leave keys with a lease untouched"),
    Op.USER_KEY: (REGISTERED_KEYS, "registered keys"),
    Op.USER_LIMIT: (USER_LIMITS, "per-user limits"),
    Op.REVERT: (REVERTS, "reverts"),
    Op.QUOTA_SET: (QUOTAS, "quotas"),
}
"""For each newer op, the cluster feature that it needs and a name for error messages. Until the feature is on, the op
is refused, because older members would refuse it while newer ones applied it (S15)."""
_GROWING: Final = frozenset(map(int, (Op.PUT, Op.LEASE_GRANT, Op.IMPORT_PART)))
_PUT = int(Op.PUT)
_TXN = int(Op.TXN)
_REVERT = int(Op.REVERT)


def grows(op: int, arguments: list[Any]) -> bool:
    """Return True if a validated write may need more space. For a transaction, a put in any branch counts."""
    if op == _TXN:
        _, success, failure = arguments
        return any(one == _PUT or (one == _TXN and grows(one, inner)) for one, inner in success + failure)
    if op == _REVERT:
        *_, changes = arguments
        return any(len(change) > 1 for change in changes)
    return op in _GROWING


def has_allowance(version: int, write: list[Any]) -> bool:
    """Return True if a validated write is allowed despite the NOSPACE alarm, because it comes from a worker.

    Only writes with a sequence number qualify. etcd's clients send none, so etcd's rules still apply to them.
    """
    return bool(write[0]) and ALLOWANCE.is_on(version) and is_of_worker(write)


def is_of_worker(write: list[Any]) -> bool:
    """Return True if a validated write looks like one that a lock holder or a queue worker makes.

    These are a lease grant, a small put with a lease or a fence, and a transaction that has a fence, a delete or a put
    with a lease. For a transaction, the bytes that it adds are checked later, when it is applied.
    """
    _, op, guard, arguments = write
    if op == _PUT:
        is_small = len(arguments[0]) + len(arguments[1]) <= ALLOWANCE_WRITE_BYTES
        return is_small and (guard is not None or _has_lease(arguments))
    if op == _TXN:
        return guard is not None or any(
            one == Op.DELETE_RANGE or (one == _PUT and _has_lease(inner))
            for one, inner in each_operation(*arguments[1:])
        )
    return bool(op == Op.LEASE_GRANT)


def _has_lease(put: list[Any]) -> bool:
    return len(put) > 2 and put[2] != 0


def admit(cluster: ClusterState, write: list[Any]) -> None:
    """Raise `ApiError` if the cluster version or the NOSPACE alarm forbids a checked write."""
    _, op, _, arguments = write
    if op in REQUIRED_FEATURE and not REQUIRED_FEATURE[op][0].is_on(cluster.version):
        # S15: give exactly the error that an older release without this feature gives, so that all members agree.
        raise errors.Unimplemented(f"coord: this release knows no write with op {int(op)}")
    if cluster.no_space and (op in IMPORTING or grows(op, arguments)) and not has_allowance(cluster.version, write):
        raise errors.no_space()
