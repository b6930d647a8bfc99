"""The calls about users and roles. Pure, but for the salt of a password."""

from __future__ import annotations

import os
from typing import Any

from coord.client import responses as r
from coord.client.requests import Request
from coord.client.txn import Key, interval
from coord.protocol.ops import Method, OldPassword, Op
from coord.types import PermissionType


def change(op: Op, *arguments: Any) -> Request[r.AuthResponse]:
    """Change users or roles."""
    return Request(True, op, list(arguments), lambda header, _: r.AuthResponse(header))


def hashed(password: str) -> str:
    """Return the hash of a password, so that no node gets the password itself; empty for no password."""
    from coord.protocol.passwords import SALT_BYTES, hash_password  # it loads bcrypt, which few clients need

    return hash_password(password, os.urandom(SALT_BYTES)) if password else ""


def password(name: str, new: str, keep_old: bool) -> Request[r.AuthResponse]:
    """Change the password of a user."""
    return change(Op.USER_PASSWORD, name, hashed(new), *([int(OldPassword.STAYS)] if keep_old else []))


def end_old_password(name: str) -> Request[r.AuthResponse]:
    """End the password before the present one."""
    return change(Op.USER_PASSWORD, name, "", int(OldPassword.ENDS_ALONE))


def names(method: Method, *arguments: str) -> Request[r.NamesResponse]:
    """List the users, the roles, or the roles of a user."""
    return Request(False, method, list(arguments), r.NamesResponse)


def clients(user: str) -> Request[r.ClientListResponse]:
    """List who is connected to the node that answers, or only the clients of a user."""
    return Request(
        False,
        Method.CLIENT_LIST,
        [user] if user else [],
        lambda header, wire: r.ClientListResponse(header, wire[0], [r.ConnectedClient(*item[:7]) for item in wire[1]]),
    )


def status() -> Request[r.AuthStatusResponse]:
    """Tell whether users count."""
    return Request(False, Method.AUTH_STATUS, [], lambda header, wire: r.AuthStatusResponse(header, wire[0], wire[1]))


def role(name: str) -> Request[r.RoleResponse]:
    """Show the permissions of a role."""
    return Request(
        False,
        Method.ROLE_GET,
        [name],
        lambda header, wire: r.RoleResponse(
            header, [r.Permission(PermissionType(item[2]), item[0], item[1]) for item in wire]
        ),
    )


def grant(name: str, allows: str, key: Key, prefix: bool, range_end: Key | None) -> Request[r.AuthResponse]:
    """Add a permission to a role. Raises `ValueError` for an unknown type."""
    kinds = {kind.name.lower(): kind for kind in PermissionType}
    if allows not in kinds:
        raise ValueError(f"a permission is one of {', '.join(kinds)}, not {allows!r}")
    return change(Op.ROLE_GRANT, name, int(kinds[allows]), *interval(key, prefix, range_end))


def revoke(name: str, key: Key, prefix: bool, range_end: Key | None) -> Request[r.AuthResponse]:
    """Take a permission from a role."""
    return change(Op.ROLE_REVOKE, name, *interval(key, prefix, range_end))
