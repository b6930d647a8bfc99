"""Creates a user or changes its password, and saves the profile file with which that user connects.

Used by `coord user add`, `coord user passwd` and `coord apply`.
"""

from __future__ import annotations

import os
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Final

from attrs import evolve

from coord.cli.commands.users.current_profile import cas_of, changes, current_profile, settings_for
from coord.cli.commands.users.quota import add_quota
from coord.cli.commands.users.recent_logins import recent_logins
from coord.cli.commands.users.saving_profiles import change_profile, write_profile
from coord.cli.global_flags import Settings
from coord.cli.stdio import show_message
from coord.client.connection.profile import Profile, read_profile, render_profile
from coord.client.sync.client import BlockingClient, connect_sync
from coord.command_base.errors import CommandError, bad_arguments, file_errors
from coord.declared_users.bare_prefixes import bare_prefix_warnings, new_bare_prefixes
from coord.declared_users.declaration import User
from coord.declared_users.plan import Change, additions, removals
from coord.declared_users.state import State, StoredUser, permissions_of
from coord.errors import InvalidArgument
from coord.files.atomic_file import write_atomically
from coord.text.shell import for_shell

_STANDARD_OUTPUT: Final = ("-", "/dev/stdout")
_KEEP_FILE: Final = "choose another file, or move the existing one aside: it may hold the only copy of a password"


def is_printed(file: str) -> bool:
    """Return True if `--save-profile` names standard output."""
    return file in _STANDARD_OUTPUT


def add_user(
    client: BlockingClient, settings: Settings, user: User, file: str, quota: tuple[str, int] | None
) -> list[Change]:
    """Add a user with its role, and save its profile to `file`.

    If the user exists from an earlier run and has more roles or permissions than requested, the changes that would
    remove those are returned, but not made.

    The profile is written before the user is created. It holds the password, so running the command again can finish an
    interrupted run. The `quota` (a prefix and its size in bytes) is set before both, because the cluster may refuse it.
    """
    name = user.name
    if user.grants and not user.has_own_role:
        raise bad_arguments(
            f"cannot create a role for the user {name}: a built-in role has that name",
            "choose another name for this user",
        )
    has_user = name in client.user_list().names
    all_roles = client.role_list().names
    path = Path(file) if file and not is_printed(file) else None
    if path and path.exists() and not has_user:
        # The profile file exists but its user does not, so neither reuse nor overwrite the file. It may belong to
        # another cluster, or hold a leaked password that was the reason for deleting the user.
        raise CommandError(
            f"the profile file {file} already exists, but this cluster has no user {name}", hint=_KEEP_FILE
        )
    if saved := _saved(file, name, user.password) if path and path.exists() else None:
        _check_namespace(saved, user.namespace)
        user = evolve(user, password=saved.password)
    if has_user and not (saved and _can_log_in(settings, name, user.password)):
        delete = for_shell("coord", "user", "delete", name)
        hint = f"choose another name, or run '{delete}' if no person or program logs in as that user"
        raise CommandError(f"the user {name} already exists", hint=hint)
    if user.grants and name in all_roles and not has_user:
        # Do not reuse an existing role of that name. It may allow more than was requested, and the users who already
        # have it would gain the new permissions.
        hint = f"choose another user name, or run 'coord role delete {for_shell(name)}' if no other user has that role"
        raise CommandError(f"cannot create a role for the new user: the role {name} already exists", hint=hint)
    roles = frozenset(client.user_get(name).names if has_user else ())
    state = State(
        {name: StoredUser(roles)} if has_user else {},
        {role: permissions_of(client, role) for role in all_roles if role == name or role in roles} if has_user else {},
    )
    for setting, why in new_bare_prefixes(user, state):
        raise bad_arguments(f"--{setting}: {why}")
    for warning in bare_prefix_warnings([user]):
        show_message(warning)
    if path and not saved:
        _check_folder(path)
    if quota is not None:
        add_quota(client, *quota)
    if file:
        user = evolve(user, password=user.password or secrets.token_hex(24))
        _save(settings, path, saved, _current(settings, saved, user.namespace), name, user.password)
    for change in additions(user, state):
        change.make(client)
    return list(removals(user, state))


def check_profile(user: User, path: Path) -> Profile | None:
    """Return the profile of `user` that is saved at `path`, or None if there is no such file yet.

    Raises `CommandError` if the file is not this user's profile, or if it cannot be created.
    """
    if path.exists():
        return _saved(str(path), user.name)
    _check_folder(path)
    return None


def profile_change(settings: Settings, user: User, path: Path, saved: Profile | None) -> Change | None:
    """Return the change that writes or updates the profile of `user`, or None if the profile is up to date."""
    current = _current(settings, saved, user.namespace)
    if saved is None:
        new = evolve(current, user=user.name, password=user.password)
        return Change(f"profile {path}", "write", lambda _: write_profile(settings, path, new))
    values = changes(saved, current) | {"password": user.password, "namespace": user.namespace}
    differing = {key: value for key, value in values.items() if value != (getattr(saved, key) or "")}
    return (
        Change(f"profile {path}", "write", lambda _: change_profile(settings, path, differing)) if differing else None
    )


def renew_password(
    client: BlockingClient, settings: Settings, name: str, given: str, file: str, namespace: str = ""
) -> bool:
    """Give a user a new password while the old one stays valid, and then save the user's profile.

    Returns False if an earlier run had already done both. Programs must not read the new password from the profile
    before the cluster accepts it, and a crash must not lose it. So it is first written to a temporary file beside the
    profile.
    """
    client.user_get(name)
    if is_printed(file):
        password = given or secrets.token_hex(24)
        current = _current(settings, None, namespace)
        client.user_password(name, password, keep_old=True)
        _save(settings, None, None, current, name, password)
        return True
    path = Path(file).resolve()
    pending = path.with_name(f".{path.name}.new")
    saved = _saved(file, name) if path.exists() else None
    waiting = _saved(str(pending), name).password if pending.exists() else ""
    if saved and not (waiting or _shares_ca(saved, settings.profile) or _can_log_in(settings, name, saved.password)):
        raise CommandError(
            f"will not overwrite {file}, because it may be a profile for another cluster", hint=_KEEP_FILE
        )
    if saved and namespace:
        _check_namespace(saved, namespace)
    current = _current(settings, saved, namespace)
    has_old = client.client_list(user=name).has_old_password
    password = given or waiting or (saved.password if saved and has_old else secrets.token_hex(24))
    # While the user's old password is still valid, the cluster refuses a further password change. So continue only if
    # this is a rerun of the command, and `password` is already the user's newest password.
    if has_old and not ((given or waiting or saved) and _is_newest(settings, name, password)):
        hint = (
            f"when 'coord user get {for_shell(name)}' shows that no client uses the old password, run "
            f"'coord user passwd {for_shell(name)} --end-old'"
        )
        raise CommandError(
            f"cannot change the password of {name} again while the old password from the last change is still valid",
            hint=hint,
        )
    with file_errors():
        if not has_old:
            write_atomically(pending, render_profile(evolve(current, user=name, password=password)), 0o600)
            client.user_password(name, password, keep_old=True)
        _save(settings, path, saved, current, name, password)
        pending.unlink(missing_ok=True)
    return not has_old or saved is None or saved.password != password


def _check_namespace(saved: Profile, namespace: str) -> None:
    """Raise `CommandError` if the saved profile has another namespace.

    Changing the namespace would silently move the programs that use the profile to different keys.
    """
    if (saved.namespace or "") != namespace:
        has = f"the namespace {saved.namespace}" if saved.namespace else "no namespace"
        raise CommandError(
            f"the profile {saved.path} already exists with {has}, which differs from the requested namespace",
            hint=f"use the same namespace as that profile, or {_KEEP_FILE}",
        )


def _current(settings: Settings, saved: Profile | None, namespace: str) -> Profile:
    """Return a profile with the cluster's current endpoints and CAs.

    A saved profile may reach the cluster by another route than this command does, for example through a load balancer.
    So the cluster is queried with the saved profile's settings first, and with the command's settings only if that
    fails.
    """
    if saved is None:
        return evolve(current_profile(settings), namespace=namespace)
    with suppress(CommandError):
        return current_profile(settings_for(saved, settings), saved.endpoints)
    return current_profile(settings, saved.endpoints)


def _check_folder(path: Path) -> None:
    if not os.access(path.parent, os.W_OK):
        raise CommandError(
            f"cannot create {path}: its directory does not exist or is not writable", hint="choose another file"
        )


def _save(
    settings: Settings, path: Path | None, saved: Profile | None, current: Profile, name: str, password: str
) -> None:
    with file_errors():
        if path is None or saved is None:
            write_profile(settings, path, evolve(current, user=name, password=password))
        else:
            change_profile(settings, path, changes(saved, current) | {"password": password})


def _saved(file: str, name: str, password: str = "") -> Profile:
    with suppress(ValueError):
        if Path(file).is_file():
            saved = read_profile(file)
            if saved.user == name and saved.password and password in ("", saved.password):
                return saved
    raise CommandError(
        f"{file} already exists, and is not a profile with this user's name and password", hint="choose another file"
    )


def _shares_ca(one: Profile, other: Profile) -> bool:
    with suppress(OSError):
        return not set(cas_of(one)).isdisjoint(cas_of(other))
    return False


def _can_log_in(settings: Settings, name: str, password: str, program: str = "") -> bool:
    access = {**settings.access, "user": name, "password": password, "name": program}
    try:
        with connect_sync(settings.endpoints, timeout=settings.command_timeout_s, **access) as client:
            client.user_get(name)
    except InvalidArgument:
        return False
    return True


def _is_newest(settings: Settings, name: str, password: str) -> bool:
    """Return True if `password` is the user's new password, as opposed to the old one or a wrong one.

    Both the old and the new password can log in. To tell them apart, this logs in under a unique program name and looks
    that name up in the members' client lists, which record whether a login used the old password.
    """
    program = f"coord user passwd {secrets.token_hex(4)}"
    if not _can_log_in(settings, name, password, program):
        return False
    logins = [one.client for one in recent_logins(settings, name)[1] if one.client.program == program]
    return bool(logins) and not any(login.is_password_old for login in logins)
