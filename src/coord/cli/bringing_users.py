"""Brings users and roles into a running cluster. Those that exist get what they lack, and keep their passwords."""

from __future__ import annotations

from coord.cli.batch import Batch
from coord.cli.bringing import Done
from coord.client.blocking import BlockingClient
from coord.mvcc.auth_rows import StoredAuth
from coord.protocol.ops import Op


def bring_users(client: BlockingClient, changes: Batch, auth: StoredAuth, done: Done, is_trial: bool) -> None:
    """Add the users and roles that are missing to `changes`."""
    if not auth.users and not auth.roles:
        return
    roles = set(client.role_list().names)
    for name, permissions in auth.roles.items():
        has = {(one.key, one.range_end): one.type for one in client.role_get(name).permissions} if name in roles else {}
        missing = {keys: kind for keys, kind in permissions.items() if has.get(keys) != kind}
        if name in roles and not missing:
            continue
        done.note("changed role" if name in roles else "new role", name)
        if is_trial:
            continue
        if name not in roles:
            changes.write(Op.ROLE_ADD, name)
        for (key, range_end), kind in missing.items():
            changes.write(Op.ROLE_GRANT, name, kind, key, range_end)
    users = set(client.user_list().names)
    for name, user in auth.users.items():
        lacks = set(user.roles) - set(client.user_get(name).names if name in users else ())
        if name in users and not lacks:
            continue
        done.note("changed user" if name in users else "new user", name)
        if is_trial:
            continue
        if name not in users:
            changes.write(Op.USER_ADD, name, user.password)
        for role in sorted(lacks):
            changes.write(Op.USER_GRANT, name, role)
