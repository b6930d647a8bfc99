"""Imports users and roles into a running cluster.

Existing users and roles only gain the roles and permissions that they lack. Existing users keep their passwords.
"""

from __future__ import annotations

from coord.client.sync.client import BlockingClient
from coord.command_base.errors import CommandError
from coord.copying.importer.batch import Batch
from coord.copying.importer.keys import ImportResult
from coord.etcd.files.auth import named, permit
from coord.limits import PERMISSIONS_MAX, USERS_MAX
from coord.mvcc.auth.rows import Permissions, StoredAuth
from coord.mvcc.auth.store import BACKUP
from coord.protocol.ops import Op


def import_users(
    client: BlockingClient, changes: Batch, auth: StoredAuth, result: ImportResult, is_dry_run: bool
) -> None:
    """Add the users and roles that are missing to `changes`. Raises `CommandError` if they would be too many."""
    if not auth.users and not auth.roles:
        return
    roles = set(client.role_list().names)
    users = set(client.user_list().names)
    _check_limit(len(roles | auth.roles.keys()), USERS_MAX, "roles")
    _check_limit(len(users | auth.users.keys()), USERS_MAX, "users")
    for name, permissions in auth.roles.items():
        missing = _missing(client, name, permissions, is_new=name not in roles)
        if name in roles and not missing:
            continue
        result.note("changed role" if name in roles else "new role", name)
        if is_dry_run:
            continue
        if name not in roles:
            changes.write(Op.ROLE_ADD, name)
        for (key, range_end), kind in missing.items():
            changes.write(Op.ROLE_GRANT, name, kind, key, range_end)
    for name, user in auth.users.items():
        lacks = set(user.roles) - set(client.user_get(name).names if name in users else ())
        if name in users and not lacks:
            continue
        result.note("changed user" if name in users else "new user", name)
        if is_dry_run:
            continue
        if name not in users:
            changes.write(Op.USER_ADD, name, user.password)
        for role in sorted(lacks):
            changes.write(Op.USER_GRANT, name, role)
    if known := sorted(users & auth.users.keys()):
        result.notes.append(f"These users already existed in this cluster, and keep their passwords: {named(known)}.")
    if BACKUP in auth.roles.keys() - roles:
        result.notes.append(
            f"The imported role {BACKUP} replaces coord's built-in role of that name, and does not permit "
            "'coord snapshot save'."
        )


def _missing(client: BlockingClient, name: str, permissions: Permissions, *, is_new: bool) -> Permissions:
    """Return the permissions that must be granted to the role `name`.

    A grant replaces the permission type of its key range, so each one is merged with what the role already has.
    """
    has: Permissions = {} if is_new else {(p.key, p.range_end): p.type for p in client.role_get(name).permissions}
    united = dict(has)
    for keys, kind in permissions.items():
        permit(united, keys, kind)
    _check_limit(len(united), PERMISSIONS_MAX, f"permissions in the role {name!r}")
    return {keys: kind for keys, kind in united.items() if has.get(keys) != kind}


def _check_limit(count: int, most: int, what: str) -> None:
    # Check the limit in advance. Once committed, an import cannot fail, and would just leave out whatever exceeds the
    # limit.
    if count > most:
        raise CommandError(
            f"after the import there would be {count} {what}, but the limit is {most}", hint="delete some first"
        )
