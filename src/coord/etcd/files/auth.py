"""Converts users and roles from and to etcd's rows. Each user keeps its permissions, or a note says otherwise."""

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
    """Add a permission to what a role has on these keys. Any two types together allow reads and writes."""
    role[keys] = kind if role.get(keys, kind) == kind else int(PermissionType.READWRITE)


def permissions_of(listed: Iterable[Sequence[Any]]) -> Permissions:
    """Return what a list of etcd's permissions allows. It can have one interval several times, and etcd unites them."""
    role: Permissions = {}
    for kind, key, range_end in listed:
        # Older releases store these two, and they allow nothing there. Here they would.
        if key and 0 <= kind <= max(PermissionType):
            permit(role, (key, range_end), kind)
    return role


def user_rows(auth: StoredAuth) -> Iterator[Pair]:
    """Yield the rows of etcd's bucket of users."""
    for name, user in sorted(auth.users.items()):
        key = name.encode()
        yield key, write("User", [key, user.password.encode(), list(user.roles), [not user.password]])


def role_rows(auth: StoredAuth) -> Iterator[Pair]:
    """Yield the rows of etcd's bucket of roles."""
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
        # etcd sorts an empty key behind all others, and its newer releases take no interval without keys.
        if end is None or max(start, _FIRST_KEY) < end:
            permit(found, (key or _FIRST_KEY, range_end), kind)
    return found


def backup_users(auth: StoredAuth) -> list[str]:
    """Return the users that have coord's own role `backup`."""
    return [] if BACKUP in auth.roles else [name for name, user in sorted(auth.users.items()) if BACKUP in user.roles]


def notes_for_etcd(auth: StoredAuth) -> Iterator[str]:
    """Yield what users can do here, and cannot in etcd."""
    if names := backup_users(auth):
        yield f"In etcd, the role {BACKUP} reads all keys, and a snapshot needs the role root: {named(names)}."
    if names := [name for name, user in sorted(auth.users.items()) if user.old_generation]:
        yield f"etcd keeps one password for a user, so the old one is left out: {named(names)}."


def named(names: Sequence[str]) -> str:
    """Return the first of some names, for a note."""
    more = f" and {len(names) - _NAMED_MAX} more" if len(names) > _NAMED_MAX else ""
    return ", ".join(names[:_NAMED_MAX]) + more
