"""`coord user add --prefix --save-profile`: a user, its role and its profile in one command."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from coord.atomic_file import write_atomically
from coord.cli.global_flags import Settings
from coord.client.profile import Profile, pem_of, read_profile, render_profile
from coord.client.responses import AuthResponse
from coord.client.sync.client import BlockingClient, connect_sync
from coord.errors import InvalidArgument
from coord.tools.errors import CommandError, bad_arguments, file_errors
from coord.transport.tls.context import certificates_in


def add_user(
    client: BlockingClient, settings: Settings, name: str, password: str, grants: Sequence[tuple[str, str]], file: str
) -> AuthResponse:
    """Add a user, and a role of its name with `grants`: each is a kind of permission and a prefix.

    The profile is written first. It has the password, so the same command can finish an interrupted one.
    """
    if grants and name in ("root", "backup"):
        raise bad_arguments(f"the role {name} is built in", "choose another name for this user")
    has_user, has_role = name in client.user_list().names, name in client.role_list().names
    is_resumed = bool(file) and Path(file).exists()
    if is_resumed and not has_user:
        # It may be for another cluster, or have the leaked password for which the user was deleted.
        raise CommandError(f"{file} exists, but this cluster has no user {name}", hint="delete it, or name another")
    if is_resumed:
        password = _saved_password(file, name, password)
    if has_user and not (is_resumed and _can_log_in(settings, name, password)):
        raise CommandError(f"the user {name} exists already", hint=f"choose another, or 'coord user delete {name}'")
    if grants and has_role and not has_user:
        # It may allow more than was asked for, and its other users would get the new permissions.
        raise CommandError(f"the role {name} exists already", hint=f"choose another, or 'coord role delete {name}'")
    if file and not is_resumed:
        password = password or secrets.token_hex(24)
        _save(client, settings, name, password, Path(file))
    response = AuthResponse(client.auth_status().header) if has_user else client.user_add(name, password)
    if grants and not has_role:
        client.role_add(name)
    for allows, prefix in grants:
        client.role_grant(name, allows, prefix, prefix=True)
    return client.user_grant(name, name) if grants else response


def _save(client: BlockingClient, settings: Settings, name: str, password: str, path: Path) -> None:
    endpoints = tuple(sorted(url for member in client.member_list().members for url in member.client_urls))
    with file_errors():
        profile = Profile(endpoints, certificates_in(pem_of(settings.profile.cacert)), user=name, password=password)
        write_atomically(path, render_profile(profile), 0o600)


def _saved_password(file: str, name: str, given: str) -> str:
    with suppress(ValueError):
        if Path(file).is_file():
            saved = read_profile(file)
            if saved.user == name and saved.password and given in ("", saved.password):
                return saved.password
    raise CommandError(f"{file} exists, and is not this user's profile", hint="name another file")


def _can_log_in(settings: Settings, name: str, password: str) -> bool:
    access = {**settings.access, "user": name, "password": password}
    try:
        with connect_sync(settings.endpoints, timeout=settings.command_timeout_s, **access) as client:
            client.user_get(name)
    except InvalidArgument:
        return False
    return True
