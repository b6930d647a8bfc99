"""Converts users and roles to and from the rows of an etcd snapshot.

Users keep their permissions. Where etcd cannot represent something, a note for the operator says so.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from coord.etcd.encoding.protobuf import write
from coord.etcd.files.bolt_reader import Pair
from coord.mvcc.auth.rows import Permissions, StoredAuth, permission_list
from coord.mvcc.auth.store import BACKUP
from coord.protocol.intervals import FROM_KEY, interval
from coord.types import PermissionType

_FIRST_KEY: Final = b"\0"
_NAMED_MAX: Final = 5


def permit(role: Permissions, keys: tuple[bytes, bytes], kind: int) -> None:
    """Grant `role` the permission type `kind` on a key range. Two different types on one range merge to READWRITE."""
    role[keys] = kind if role.get(keys, kind) == kind else int(PermissionType.READWRITE)


def permissions_of(listed: Iterable[Sequence[Any]]) -> Permissions:
    """Convert a role's list of etcd permissions to coord's form. Entries for the same range are merged, as in etcd."""
    role: Permissions = {}
    for kind, key, range_end in listed:
        # Skip a permission with an empty key or an unknown type. Older etcd releases can store these, and they grant
        # nothing there, but they would grant access in coord.
        if key and 0 <= kind <= max(PermissionType):
            permit(role, (key, range_end), kind)
    return role


def user_rows(auth: StoredAuth) -> Iterator[Pair]:
    """Yield the key-value pairs for etcd's `authUsers` bucket."""
    for name, user in sorted(auth.users.items()):
        key = name.encode()
        yield key, write("User", [key, user.password.encode(), list(user.roles), [not user.password]])


def role_rows(auth: StoredAuth) -> Iterator[Pair]:
    """Yield the key-value pairs for etcd's `authRoles` bucket."""
    roles = dict(auth.roles)
    if backup_users(auth):
        roles[BACKUP] = {(_FIRST_KEY, FROM_KEY): int(PermissionType.READ)}
    for name, role in sorted(roles.items()):
        listed = [[kind, key, range_end] for key, range_end, kind in permission_list(_for_etcd(role))]
        yield name.encode(), write("Role", [name.encode(), listed])


def _for_etcd(role: Permissions) -> Permissions:
    found: Permissions = {}
    for (key, range_end), kind in role.items():
        start, end = interval(key, range_end)
        # Replace an empty start key with `\0`, because etcd sorts the empty key after all others. Skip a range that
        # contains no keys, because newer etcd releases reject it.
        if end is None or max(start, _FIRST_KEY) < end:
            permit(found, (key or _FIRST_KEY, range_end), kind)
    return found


def backup_users(auth: StoredAuth) -> list[str]:
    """Return the users that have coord's built-in role `backup`, or none if a user-defined role has that name."""
    return [] if BACKUP in auth.roles else [name for name, user in sorted(auth.users.items()) if BACKUP in user.roles]


def notes_for_etcd(auth: StoredAuth) -> Iterator[str]:
    """Yield notes for the operator about the ways in which users' access will differ after an export to etcd."""
    if names := backup_users(auth):
        yield (
            f"In etcd, the role {BACKUP} can read all keys but cannot take snapshots, for which etcd requires the role "
            f"root. Affected users: {named(names)}."
        )
    if names := [name for name, user in sorted(auth.users.items()) if user.old_generation]:
        yield (
            "etcd stores only one password per user, so old passwords that are still valid are not exported. Affected "
            f"users: {named(names)}."
        )


def named(names: Sequence[str]) -> str:
    """Join the first few names with commas, and add "and N more" if there are others."""
    more = f" and {len(names) - _NAMED_MAX} more" if len(names) > _NAMED_MAX else ""
    return ", ".join(names[:_NAMED_MAX]) + more
