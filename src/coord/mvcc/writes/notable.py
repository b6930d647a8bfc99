"""Rare writes that are logged without `--audit`, because they explain what other clients meet later."""

from __future__ import annotations

from itertools import islice, takewhile
from typing import Any, Final

from coord.errors import QuotaExceeded
from coord.limits import LARGE_DELETE_KEYS
from coord.mvcc.apply_result import Changes, Note
from coord.mvcc.auth.store import AuthStore
from coord.mvcc.slicing import Steps
from coord.protocol.intervals import format_interval, interval
from coord.protocol.ops import OldPassword, Op
from coord.protocol.requests import SHAPES
from coord.types import EventType, PermissionType

LARGE_DELETE: Final = "client.keys.deleted"
LIMIT_REFUSED: Final = "client.limit.refused"
_SLICE_ITEMS: Final = 4 * 8_000
_PREFIX_BYTES_MAX: Final = 128
_USERS_MAX: Final = 64
_LOCKS_MAX: Final = 64
_OF_USER: Final = (
    Op.USER_ADD,
    Op.USER_DELETE,
    Op.USER_PASSWORD,
    Op.USER_GRANT,
    Op.USER_REVOKE,
    Op.USER_KEY,
    Op.USER_LIMIT,
)


def large_delete(changes: Changes, op: int, arguments: list[Any]) -> Steps[Note | None]:
    """Describe a write with many changes, if enough of them are deletes."""
    count, ends = 0, list[bytes]()
    for begin in range(0, len(changes.items), _SLICE_ITEMS):
        items = changes.items[begin : begin + _SLICE_ITEMS]
        if keys := [key for key, kind in zip(items[::4], items[1::4], strict=True) if kind == EventType.DELETE]:
            count += len(keys)
            ends = [min(keys + ends)[:_PREFIX_BYTES_MAX], max(keys + ends)[:_PREFIX_BYTES_MAX]]
        yield
    if count < LARGE_DELETE_KEYS:
        return None
    prefix = bytes(low for low, _ in takewhile(lambda pair: pair[0] == pair[1], zip(*ends, strict=False)))
    fields = {"operation": SHAPES[op].name, "keys": count, "revision": changes.revision, "prefix": prefix}
    return LARGE_DELETE, fields | {"lease": arguments[0] if op == Op.LEASE_REVOKE else None}


def revoked_locks(lease: int, locks: list[bytes]) -> Note:
    """Describe the revoke of another user's lease, which held or awaited these locks."""
    names = [format_interval(*interval(name, b"")) for name in locks[:_LOCKS_MAX]]
    return "client.lease.revoked", {"lease": lease, "locks": names, "unexamined": len(locks) - len(names) or None}


def quota_change(prefix: bytes, bytes_max: int, keys_max: int) -> Note:
    """Describe a quota that was set or removed."""
    return "client.quota.changed", {"prefix": prefix, "bytes": bytes_max or None, "keys": keys_max or None}


def quota_refusal(error: QuotaExceeded) -> Note:
    """Describe a write that a quota has refused."""
    return "client.quota.exceeded", dict(zip(("prefix", "unit", "used", "limit"), error.details, strict=True))


def access_change(auth: AuthStore, op: int, arguments: list[Any]) -> Note:
    """Describe a change of users or roles before it is made. No hash of a password is taken from `arguments`."""
    role, keys, users = None, None, list[str]()
    is_loss = op in (Op.USER_DELETE, Op.USER_REVOKE, Op.ROLE_DELETE, Op.ROLE_REVOKE)
    if op in _OF_USER:
        users, role = arguments[:1], arguments[1] if op in (Op.USER_GRANT, Op.USER_REVOKE) else None
        is_loss |= op == Op.USER_PASSWORD and arguments[2:] != [OldPassword.STAYS]
        is_loss |= op == Op.USER_KEY and not arguments[2]
    elif op not in (Op.AUTH_ENABLE, Op.AUTH_DISABLE):
        role, users = arguments[0], list(islice(auth.holders(arguments[0]), _USERS_MAX))
    if op in (Op.ROLE_GRANT, Op.ROLE_REVOKE):
        key, range_end = [*arguments[1 + (op == Op.ROLE_GRANT) :], b""][:2]
        keys = format_interval(*interval(key, range_end))
        # A grant replaces the permission for the same keys.
        before = auth.roles.get(arguments[0], {}).get((key, range_end))
        is_loss |= before not in (None, arguments[1]) and arguments[1] != PermissionType.READWRITE
    fields = {"operation": SHAPES[op].name, "users": users, "of_role": role, "keys": keys, "is_loss": is_loss}
    return "client.access.changed", fields
