"""Computes the changes that make a cluster match its declared users.

Each change is one request. They are ordered so that if a run is interrupted after any of them, a new plan finds all the
remaining work. All permissions are granted before any is revoked, so a client never loses a permission that it has both
before and after the run.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import NamedTuple

from coord.client.sync.client import BlockingClient
from coord.client.txn import interval
from coord.declared_users.bare_prefixes import new_bare_prefixes
from coord.declared_users.declaration import BUILTIN_ROLES, NO_QUOTA, ROOT, Declaration, User, entry_of
from coord.declared_users.state import Permissions, State, StoredUser
from coord.protocol.access.passwords import is_password
from coord.protocol.access.user_limits import UNITS, Limits
from coord.text.sizes import size_text
from coord.types import PermissionType


class Change(NamedTuple):
    """One request to the cluster (`make`), with the `subject` and `text` that describe it in the output."""

    subject: str
    text: str
    make: Callable[[BlockingClient], object]

    def __str__(self) -> str:
        return f"{self.subject}: {self.text}"


def plan(
    declared: Declaration,
    state: State,
    *,
    prune: bool,
    caller: str,
    insecure: bool = False,
    spared: Collection[str] = (),
    on_checked: Callable[[int], None] = lambda _: None,
) -> list[Change]:
    """Return the changes to make, in order. Raises `ValueError` if the declaration does not fit this cluster.

    `caller` is the user who makes the changes, if known. `prune` deletes undeclared users, except those in `spared`.
    `on_checked` counts the users whose password has been compared, which takes nearly all of the time.
    """
    users = declared.users.values()
    pruned = sorted(state.users.keys() - {ROOT, *declared.users, *spared}) if prune else []
    staying = {
        name: one.roles for name, one in state.users.items() if name not in declared.users and name not in pruned
    }
    used = set[str]().union(*staying.values(), *(user.roles for user in users), BUILTIN_ROLES)
    unused_roles = [name for name in pruned if name in state.roles and name not in used]
    _check_prefixes(declared, state)
    _check_roles(declared, state, staying)
    _check_root(declared, state, pruned, caller)

    changes = [*_quota_additions(declared, state)]
    # Create all users and their own roles before granting other roles, because one user may be given another user's
    # role.
    changes += [change for user in users for change in additions(user, state)]
    changes += [change for user in users for change in _role_grants(user, state, user.roles)]
    changes += _quota_removals(declared, state, unused_roles)
    changes += [change for user in users for change in removals(user, state)]
    changes += [
        Change(f"role {name}", "delete", partial(BlockingClient.role_delete, name=name)) for name in unused_roles
    ]
    changes += [Change(f"user {name}", "delete", partial(BlockingClient.user_delete, name=name)) for name in pruned]
    if state.authentication and declared.authentication is False:
        changes.append(Change("authentication", "disable", BlockingClient.auth_disable))
    # Change the caller's own password last, because that invalidates its login for any further request.
    for user in sorted(users, key=lambda one: one.name == caller):
        changes += _password_changes(user, state)
        on_checked(1)
    if declared.authentication and not state.authentication:
        changes.append(Change("authentication", "enable", partial(BlockingClient.auth_enable, insecure=insecure)))
    return changes


def additions(user: User, state: State) -> Iterator[Change]:
    """Yield the changes that create a user, set its limits, and only then grant it access to its prefixes."""
    subject = f"user {user.name}"
    if user.name not in state.users:
        text = "add" if user.password else "add, without a password"
        yield Change(subject, text, partial(BlockingClient.user_add, name=user.name, password=user.password))
    for name, limit, stored in zip(Limits._fields, user.limits, _stored(user, state).limits, strict=True):
        if limit not in (0, stored):
            yield Change(subject, f"limit to {limit} {UNITS[name]}", partial(_set_limit, user.name, name, limit))
    if not user.grants:
        return
    if user.name not in state.roles:
        yield Change(f"role {user.name}", "add", partial(BlockingClient.role_add, name=user.name))
    for (key, end), allows in _wanted(user).items():
        if state.roles.get(user.name, {}).get((key, end)) != allows:
            grant = partial(
                BlockingClient.role_grant, name=user.name, allows=allows.name.lower(), key=key, range_end=end
            )
            yield Change(f"role {user.name}", f"grant {_permission_text(key, end, allows)}", grant)
    yield from _role_grants(user, state, {user.name})


def removals(user: User, state: State) -> Iterator[Change]:
    """Yield the changes that remove a user's permissions, roles and limits that are not in its declaration."""
    subject = f"user {user.name}"
    stored = _stored(user, state)
    for (key, end), allows in _revoked(user, state).items():
        revoke = partial(BlockingClient.role_revoke, name=user.name, key=key, range_end=end)
        yield Change(f"role {user.name}", f"revoke {_permission_text(key, end, allows)}", revoke)
    for role in sorted(stored.roles - user.roles - ({user.name} if user.grants else set())):
        yield Change(subject, f"revoke the role {role}", partial(BlockingClient.user_revoke, name=user.name, role=role))
    for name, limit, old in zip(Limits._fields, user.limits, stored.limits, strict=True):
        if old and not limit:
            yield Change(subject, f"remove the limit of {old} {UNITS[name]}", partial(_set_limit, user.name, name, 0))


def _check_prefixes(declared: Declaration, state: State) -> None:
    for user in declared.users.values():
        for setting, why in new_bare_prefixes(user, state):
            raise ValueError(f"{entry_of(user.name, setting)}: {why}")


def _check_roles(declared: Declaration, state: State, staying: dict[str, frozenset[str]]) -> None:
    known = {*BUILTIN_ROLES, *state.roles, *(user.name for user in declared.users.values() if user.grants)}
    for user in declared.users.values():
        if unknown := sorted(user.roles - known):
            raise ValueError(
                f"{entry_of(user.name, 'roles')}: there is no role {unknown[0]}: create it with 'coord role add'"
            )
        if user.has_own_role and state.roles.get(user.name, {}) != _wanted(user):
            for other in (name for name, roles in staying.items() if user.name in roles):
                raise ValueError(
                    f"{entry_of(user.name)}: the role {user.name} would change, which would also affect the "
                    f"undeclared user {other}: declare {other} too, or revoke the role from {other}"
                )


def _check_root(declared: Declaration, state: State, pruned: list[str], caller: str) -> None:
    """Raise `ValueError` if the changes would lock the administrator out.

    That happens if authentication is enabled without a root password, or the caller loses the root role.
    """
    root = declared.users.get(ROOT)
    if declared.authentication and not state.authentication and not (root and root.password):
        raise ValueError("authentication: to enable it, the file needs a table [users.root] with a password-file")
    is_demoted = caller in declared.users and ROOT not in declared.users[caller].roles
    if state.authentication and (is_demoted or caller in pruned):
        raise ValueError(
            f"{entry_of(caller)}: you are logged in as this user, and the changes would delete it or revoke its role "
            "root: log in as root instead"
        )


def _role_grants(user: User, state: State, roles: Collection[str]) -> Iterator[Change]:
    for role in sorted({*roles} - _stored(user, state).roles):
        grant = partial(BlockingClient.user_grant, name=user.name, role=role)
        yield Change(f"user {user.name}", f"grant the role {role}", grant)


def _password_changes(user: User, state: State) -> Iterator[Change]:
    if not user.password or user.name not in state.users:
        return
    subject = f"user {user.name}"
    stored = state.users[user.name]
    is_current = is_password(user.password, stored.password_hash)
    # Drop the stored old password in two cases: the password is current and the old one is no longer wanted, or the
    # password changes and the current one becomes the old one. The cluster keeps only one old password. A change
    # without `keep_old` drops it anyway.
    if stored.has_old_password and is_current != user.keeps_old_password:
        yield Change(subject, "end the old password", partial(BlockingClient.user_end_old_password, name=user.name))
    if not is_current:
        keeps = user.keeps_old_password
        change = partial(BlockingClient.user_password, name=user.name, password=user.password, keep_old=keeps)
        yield Change(subject, "set the password, and keep the old one" if keeps else "set the password", change)


def _quota_additions(declared: Declaration, state: State) -> Iterator[Change]:
    for prefix, quota in declared.quotas.items():
        if quota not in (NO_QUOTA, state.quotas.get(prefix)):
            limits = [size_text(quota.bytes_max)] if quota.bytes_max else []
            limits += [f"{quota.keys_max} keys"] if quota.keys_max else []
            change = partial(
                BlockingClient.quota_set, prefix=prefix, bytes_max=quota.bytes_max, keys_max=quota.keys_max
            )
            yield Change(f"quota {_key_text(prefix)}", f"set to {' and '.join(limits)}", change)


def _quota_removals(declared: Declaration, state: State, unused_roles: list[str]) -> Iterator[Change]:
    """Yield the changes that remove quotas.

    A quota is removed if it is on a user's own prefix and the file declares none, or if the last permission on its
    prefix is being revoked.
    """
    after = {name: permissions for name, permissions in state.roles.items() if name not in unused_roles}
    after |= {user.name: _wanted(user) for user in declared.users.values() if user.has_own_role}
    abandoned = set[tuple[bytes, bytes]]().union(*state.roles.values()).difference(*after.values())
    for prefix in state.quotas:
        if declared.quotas.get(prefix) == NO_QUOTA or interval(prefix, prefix=True) in abandoned:
            yield Change(f"quota {_key_text(prefix)}", "remove", partial(BlockingClient.quota_remove, prefix=prefix))


def _stored(user: User, state: State) -> StoredUser:
    return state.users.get(user.name, StoredUser())


def _wanted(user: User) -> Permissions:
    return {interval(prefix, prefix=True): allows for prefix, allows in user.grants.items()}


def _revoked(user: User, state: State) -> Permissions:
    stored = state.roles.get(user.name, {}) if user.has_own_role else {}
    wanted = _wanted(user)
    return {keys: allows for keys, allows in stored.items() if keys not in wanted}


def _set_limit(user: str, name: str, limit: int, client: BlockingClient) -> None:
    rate = f"{name}_per_s" if name in ("requests", "write_bytes") else name
    client.user_limit(user, **{rate: limit})


def _permission_text(key: bytes, end: bytes, allows: PermissionType) -> str:
    if (key, end) == interval(key, prefix=True):
        keys = f"the prefix {_key_text(key)}"
    else:
        keys = f"the keys from {_key_text(key)} to {_key_text(end)}" if end else f"the key {_key_text(key)}"
    return f"{allows.name.lower()} on {keys}"


def _key_text(key: bytes) -> str:
    return key.decode(errors="backslashreplace")
