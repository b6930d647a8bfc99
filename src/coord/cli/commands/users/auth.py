"""`coord auth`: enable, check, disable, status, reset-root."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from coord.cli.command import Command, Group
from coord.cli.commands.users.recent_logins import recent_logins
from coord.cli.commands.users.user import INTERACTIVE, new_password
from coord.cli.flags import Flag, Parsed, text_value
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.stdio import show
from coord.command_base.errors import CommandError, bad_arguments
from coord.command_base.wait import Wait
from coord.errors import FailedPrecondition, Kind
from coord.protocol.access.passwords import RESET_FILE, SALT_BYTES, hash_password

_RESET_TIMEOUT_S: Final = 30.0
"""How long `reset-root` waits for the node to pick up the file with the new password: enough for an election and a
write on a slow network. After that the file is deleted, so that it cannot take effect at a later start."""


def _enable(line: Parsed, settings: Settings) -> None:
    _refuse_words(line, "enable")
    printer = settings.printer("auth_change")
    insecure = line.on("insecure")
    with settings.client() as client:
        try:
            response = client.auth_enable(insecure=insecure)
        except FailedPrecondition as error:
            if error.kind is not Kind.NO_ROOT_ROLE:
                raise
            client.user_grant("root", "root")
            response = client.auth_enable(insecure=insecure)
    show(printer.auth_change("Authentication Enabled", response))


def _disable(line: Parsed, settings: Settings) -> None:
    _refuse_words(line, "disable")
    settings.change_auth(lambda client: client.auth_disable(), "Authentication Disabled")


def _status(line: Parsed, settings: Settings) -> None:
    _refuse_words(line, "status")
    printer = settings.printer("auth_status")
    with settings.client() as client:
        response = client.auth_status()
    show(printer.auth_status(response))


def _check(line: Parsed, settings: Settings) -> None:
    _refuse_words(line, "check")
    printer = settings.printer("report")
    found = [one for one in recent_logins(settings)[1] if not one.client.is_known]
    rows = [
        (
            one.member,
            one.client.address,
            one.client.program,
            one.client.user,
            str(one.client.connections),
            "" if one.client.connections else f"{one.client.left_s} s ago",
            one.others,
        )
        for one in found
    ]
    columns = ("member", "address", "program", "unknown user", "connections", "left", "users from there")
    is_safe = not any(one.client.connections for one in found)
    words = ["no client is connected without a user, so 'coord auth enable' will not lock any out"]
    if not is_safe:
        words = ["these clients are not logged in as an existing user, so 'coord auth enable' would lock them out:"]
    elif found:
        words = ["no client is connected without a user now, but these clients had no user within the last hour:"]
    if settings.format == "simple":
        report = Report("clients", (), (), {}, [*words, *(one.description for one in found)])
    else:
        report = Report("clients", columns, rows, {"safe": is_safe}, words)
    show(printer.report(report))
    if not is_safe:
        raise CommandError("")


def _reset_root(line: Parsed, settings: Settings) -> None:
    _refuse_words(line, "reset-root")
    directory = Path(line.text("data-dir"))
    identity = next(filter(Path.exists, (directory / "identity", directory / "member/coord/identity")), None)
    if identity is None:
        raise CommandError(
            f"{directory} is not a coord data directory", hint="specify the node's data directory with --data-dir=DIR"
        )
    hashed = hash_password(new_password(line, "root"), os.urandom(SALT_BYTES))
    reset_file = directory / RESET_FILE
    draft = directory / f"{RESET_FILE}.part"
    try:
        draft.unlink(missing_ok=True)
        with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
            # Give the file to the owner of the data directory. Under sudo it would belong to root, and the node could
            # not read it.
            os.fchown(file.fileno(), identity.stat().st_uid, -1)
            file.write(hashed)
        draft.replace(reset_file)
    except OSError as error:
        raise CommandError(
            f"{directory}: {error.strerror}", hint="run this command as the system user that runs the node"
        ) from None
    if not Wait(_RESET_TIMEOUT_S).until(lambda: not reset_file.exists()):
        reset_file.unlink(missing_ok=True)
        raise CommandError(
            "timed out waiting for the node to apply the new password, which may or may not take effect",
            hint="check that the node is running and that its cluster has a leader, then try again",
        )
    show(b"Password updated\n")


def _refuse_words(line: Parsed, name: str) -> None:
    if line.words:
        raise bad_arguments(f"auth {name} command does not accept any arguments")


auth = Group(
    "auth",
    text="Enable or disable authentication. While it is enabled, each user has the permissions of its roles.",
    commands=(
        Command(
            "enable",
            _enable,
            usage="[flags]",
            text="""
            Enable authentication.

            First add the user root with a password. Clients that already log in are not interrupted.
            """,
            examples="""
            coord user add root
            coord auth enable
            coord --user root get --prefix ''
            """,
            flags=(
                Flag(
                    "insecure",
                    "Enable it even if the members communicate without TLS. Anyone on their network can then gain "
                    "full access.",
                ),
            ),
        ),
        Command(
            "check",
            _check,
            usage="",
            text="""
            List the clients that are not logged in as an existing user, now or within the last hour.

            All members are checked. The exit status is 1 if 'coord auth enable' would lock out a connected client. An
            etcd client with several endpoints logs in at only one of them, and can seem to have no user at the others,
            so check which users connect from its address.
            """,
            examples="coord auth check -w table",
        ),
        Command(
            "disable",
            _disable,
            usage="",
            text="Disable authentication. Users and roles are kept.",
            examples="coord --user root auth disable",
        ),
        Command(
            "reset-root",
            _reset_root,
            usage="--data-dir=DIR [flags]",
            text="""
            Reset root's password. Run this on the host of any running member.

            You do not need to log in, but you need write access to the node's data directory. Logins made with the old
            password are revoked.
            """,
            examples="coord auth reset-root --data-dir=/var/lib/coord",
            flags=(Flag("data-dir", "The data directory of the node.", "./coord.data", text_value, "DIR"), INTERACTIVE),
            has_global_flags=False,
        ),
        Command(
            "status", _status, usage="", text="Show whether authentication is enabled.", examples="coord auth status"
        ),
    ),
)
