"""`coord role`: add, delete, get, list, grant-permission, revoke-permission."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from coord.cli.command import Command, Group
from coord.cli.flags import Flag, Parsed
from coord.cli.global_flags import Settings
from coord.cli.stdio import show
from coord.client.txn import interval
from coord.command_base.errors import CommandError, bad_arguments
from coord.errors import InvalidArgument, Kind

if TYPE_CHECKING:
    from coord.client.responses import AuthResponse
    from coord.client.sync.client import BlockingClient

_TYPES = ("read", "write", "readwrite")


def _name(line: Parsed, command: str) -> str:
    if len(line.words) != 1:
        raise bad_arguments(
            f"role {command} command requires role name as its argument", "'coord role list' shows the existing roles"
        )
    return line.words[0]


def _keys(line: Parsed, words: tuple[str, ...]) -> tuple[bytes, bool, bytes | None]:
    """Return `(key, prefix, range_end)` for a permission, from `words` and the flags `--prefix` and `--from-key`."""
    prefix = line.on("prefix")
    from_key = line.on("from-key")
    if prefix and from_key:
        raise bad_arguments("`--from-key` and `--prefix` flags are mutually exclusive")
    if len(words) > 1 and (prefix or from_key):
        raise bad_arguments("unexpected endkey argument with `--from-key` or `--prefix` flag")
    key, *end = map(os.fsencode, words)
    if from_key or (prefix and not key):
        return key or b"\0", False, b"\0"
    return key or b"\0", prefix, end[0] if end else None


def _add(line: Parsed, settings: Settings) -> None:
    name = _name(line, "add")
    settings.change_auth(lambda client: client.role_add(name), f"Role {name} created")


def _delete(line: Parsed, settings: Settings) -> None:
    name = _name(line, "delete")
    settings.change_auth(lambda client: client.role_delete(name), f"Role {name} deleted")


def _get(line: Parsed, settings: Settings) -> None:
    name = _name(line, "get")
    printer = settings.printer("role")
    with settings.client() as client:
        response = client.role_get(name)
    show(printer.role(name, response))


def _list(line: Parsed, settings: Settings) -> None:
    if line.words:
        raise bad_arguments("role list command requires no arguments")
    printer = settings.printer("names")
    with settings.client() as client:
        response = client.role_list()
    show(printer.names("roles", response))


def _grant(line: Parsed, settings: Settings) -> None:
    if not 3 <= len(line.words) <= 4:
        usage = "coord role grant-permission <role> <read|write|readwrite> <key> [<end>]"
        raise bad_arguments("role grant-permission command requires role name, permission type, and key", usage)
    name, allows, *words = line.words
    if allows.lower() not in _TYPES:
        raise bad_arguments(f"invalid permission type: {allows}", f"the type must be one of {', '.join(_TYPES)}")
    key, prefix, range_end = _keys(line, tuple(words))

    def grant(client: BlockingClient) -> AuthResponse:
        try:
            return client.role_grant(name, allows.lower(), key, prefix=prefix, range_end=range_end)
        except InvalidArgument as error:
            # etcd has one error for an empty key range and for removing root, so the usual hint would be about root.
            if error.kind is Kind.AUTH_NEEDS_ROOT:
                raise CommandError(error.text) from error
            raise

    settings.change_auth(grant, f"Role {name} updated")


def _revoke(line: Parsed, settings: Settings) -> None:
    if not 2 <= len(line.words) <= 3:
        usage = "coord role revoke-permission <role> <key> [<end>]"
        raise bad_arguments("role revoke-permission command requires role name and key", usage)
    name, *words = line.words
    key, prefix, range_end = _keys(line, tuple(words))
    printer = settings.printer("auth_change")
    with settings.client() as client:
        response = client.role_revoke(name, key, prefix=prefix, range_end=range_end)
    show(printer.auth_change(f"Permission of {_shown(key, prefix, range_end)} is revoked from role {name}", response))


def _shown(key: bytes, prefix: bool, range_end: bytes | None) -> str:
    start, end = (os.fsdecode(one) for one in interval(key, prefix, range_end))
    if not end:
        return f"key {start}"
    return f"range [{start}, <open ended>" if end == "\0" else f"range [{start}, {end})"


_KEYS = (
    Flag("prefix", "All keys that begin with <key>."),
    Flag("from-key", "All keys from <key> on."),
)

role = Group(
    "role",
    text="Manage roles and their permissions.",
    commands=(
        Command(
            "add",
            _add,
            usage="<role>",
            text="Add a role. A new role has no permissions.",
            examples="coord role add app",
        ),
        Command(
            "delete",
            _delete,
            usage="<role>",
            text="Delete a role, and revoke it from all users.",
            examples="coord role delete app",
        ),
        Command("get", _get, usage="<role>", text="Show what a role allows.", examples="coord role get app"),
        Command("list", _list, usage="", text="List all roles.", examples="coord role list"),
        Command(
            "grant-permission",
            _grant,
            usage="<role> <read|write|readwrite> <key> [<end>] [flags]",
            text="""
            Let a role read or write a key, or the keys from <key> up to <end>.

            Locks, elections and discovery need readwrite on the prefix of their name.
            """,
            examples="""
            coord role grant-permission app read config/app
            coord role grant-permission app readwrite app/ --prefix
            """,
            flags=_KEYS,
        ),
        Command(
            "revoke-permission",
            _revoke,
            usage="<role> <key> [<end>] [flags]",
            text="Revoke a role's permission for exactly this key or range. Watches that need it are canceled.",
            examples="coord role revoke-permission app app/ --prefix",
            flags=_KEYS,
        ),
    ),
)
