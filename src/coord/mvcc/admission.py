"""What a write needs of the cluster: a feature (S15), or space (S16). Its proposer checks that, and apply again."""

from __future__ import annotations

from typing import Any, Final

from coord import errors
from coord.mvcc.cluster import ClusterState
from coord.protocol.features import IMPORTS, REVERTS, USERS, Feature
from coord.protocol.ops import AUTH_CHANGES, IMPORTING, Op

REQUIRED_FEATURE: Final[dict[int, tuple[Feature, str]]] = {
    **dict.fromkeys(AUTH_CHANGES, (USERS, "users")),
    **dict.fromkeys(IMPORTING, (IMPORTS, "imports of this size or with leases")),
    Op.REVERT: (REVERTS, "reverts"),
}
"""Older members would refuse these writes while the others apply them (S15)."""
_GROWING: Final = frozenset(map(int, (Op.PUT, Op.LEASE_GRANT, Op.IMPORT_PART)))
_PUT, _TXN, _REVERT = int(Op.PUT), int(Op.TXN), int(Op.REVERT)


def grows(op: int, arguments: list[Any]) -> bool:
    """Return True if a checked write may need more space. For a transaction, a put in any branch counts."""
    if op == _TXN:
        _, success, failure = arguments
        return any(one == _PUT or (one == _TXN and grows(one, inner)) for one, inner in success + failure)
    if op == _REVERT:
        *_, changes = arguments
        return any(len(change) > 1 for change in changes)
    return op in _GROWING


def admit(cluster: ClusterState, op: int, arguments: list[Any]) -> None:
    """Raise `ApiError` if the cluster version or the NOSPACE alarm forbids a checked write."""
    if op in REQUIRED_FEATURE and not REQUIRED_FEATURE[op][0].is_on(cluster.version):
        # S15: this is the answer of a release that does not know the feature.
        raise errors.Unimplemented(f"coord: this release knows no write with op {int(op)}")
    if cluster.no_space and (op in IMPORTING or grows(op, arguments)):
        raise errors.no_space()
