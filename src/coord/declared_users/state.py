"""Reads the users, roles and quotas that a cluster has."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from attrs import field, frozen

from coord.client.requests import Request
from coord.client.sync import for_commands
from coord.client.sync.client import BlockingClient
from coord.declared_users.declaration import QuotaLimits
from coord.protocol.access.user_limits import NO_LIMITS, Limits
from coord.protocol.ops import Method
from coord.types import PermissionType

Permissions = Mapping[tuple[bytes, bytes], PermissionType]
"""A role's permissions, keyed by (key, range end)."""


@frozen
class StoredUser:
    """A user as currently stored in the cluster. `user-details-result` in coord.cddl describes the fields."""

    roles: frozenset[str] = frozenset()
    password_hash: str = field(default="", repr=False)
    has_old_password: bool = False
    limits: Limits = NO_LIMITS


@frozen
class State:
    """The users, roles and quotas that a cluster currently has.

    `roles` includes a built-in role only if a role of that name was added explicitly.
    """

    users: Mapping[str, StoredUser]
    roles: Mapping[str, Permissions]
    quotas: Mapping[bytes, QuotaLimits] = field(factory=dict)
    authentication: bool = False


def read_state(client: BlockingClient) -> State:
    """Read the cluster's users, roles and quotas. Needs the root role."""
    return State(
        {name: _user(client, name) for name in client.user_list().names},
        {name: permissions_of(client, name) for name in client.role_list().names},
        {one.prefix: QuotaLimits(one.bytes_max, one.keys_max) for one in client.quota_list().quotas},
        client.auth_status().enabled,
    )


def permissions_of(client: BlockingClient, role: str) -> Permissions:
    """Return what a role allows."""
    return {(one.key, one.range_end): one.type for one in client.role_get(role).permissions}


def _user(client: BlockingClient, name: str) -> StoredUser:
    # Fetch the password hash, so that the declared password can be compared locally. A test login would not work: any
    # password is accepted while authentication is off, and a failed login would throttle that user's programs on this
    # host.
    def parse(_: object, wire: Any) -> StoredUser:
        roles, password_hash, has_old_password, limits, *_ = wire
        return StoredUser(frozenset(roles), password_hash, has_old_password, Limits(*limits[: len(Limits._fields)]))

    return for_commands.send(client, Request(Method.USER_DETAILS, [name], parse))
