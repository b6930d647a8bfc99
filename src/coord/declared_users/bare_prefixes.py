"""Refuses to give a user a prefix that ends without a separator, unless the user has it already."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from coord.client.txn import interval
from coord.declared_users.declaration import User, is_bare, why_not_bare
from coord.declared_users.state import State, StoredUser
from coord.types import PermissionType


def new_bare_prefixes(user: User, state: State) -> Iterator[tuple[str, str]]:
    """Yield the setting and an error for each bare prefix on which `user` would get a right that it lacks today."""
    roles = [state.roles.get(name, {}) for name in state.users.get(user.name, StoredUser()).roles]
    for prefix, allows in user.grants.items():
        held = {role.get(interval(prefix, prefix=True)) for role in roles}
        if is_bare(prefix) and held.isdisjoint({allows, PermissionType.READWRITE}):
            setting = "read-prefix" if allows is PermissionType.READ else "prefix"
            why = why_not_bare(prefix, "prefix")
            yield setting, f"{why}, or grant exactly these keys through a role, with 'coord role grant-permission'"


def bare_prefix_warnings(users: Iterable[User]) -> list[str]:
    """Return a warning for each bare prefix of users that have passed `new_bare_prefixes`."""
    return [
        f"Warning: the user {user.name} keeps the prefix {prefix}, which it already has, but a new cluster would "
        f"refuse it: {why_not_bare(prefix, 'prefix')}"
        for user in users
        for prefix in filter(is_bare, user.grants)
    ]
