"""`coord ca`: replace the CA of a cluster from `coord init`, and print it."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from coord.cli.command import Command, Group
from coord.cli.commands.users.cert_keys import addresses_of
from coord.cli.commands.users.recent_logins import recent_logins
from coord.cli.flags import Flag, Parsed, duration_value, refuse_extra_arguments
from coord.cli.global_flags import Settings
from coord.cli.output.printer import text_lines
from coord.cli.stdio import show, show_message
from coord.command_base.errors import CommandError
from coord.hosts.setup.rotation import CaStatus, settled, take_step
from coord.protocol.access.ca_state import Phase
from coord.protocol.access.invites import parse_record
from coord.text.printable import printable

if TYPE_CHECKING:
    from coord.client.sync.client import BlockingClient

_WAIT_S: Final = 30.0
_HOW: Final = (
    "  - for each profile, run 'coord profile refresh FILE'; running programs reload it automatically",
    "  - for etcd clients and anything else with a CA file, replace that file with the output of 'coord ca show'",
    "  - for each client certificate, create a new one with 'coord cert client', then run 'coord cert register'",
)


def _rotate(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    wait_s = line.seconds("wait")
    with settings.client() as client:
        status = settled(client, wait_s)
        if line.on("yes"):
            _end(client, status, wait_s)
        elif status.phase is Phase.DONE:
            _begin(client, status, wait_s)
        else:
            _check_members(status)
            lines = [
                "All members have the new CA. Nodes cannot see which CA a client trusts, so the following may still "
                "need the old CA:"
            ]
            lines += [f"  - {printable(one)}" for one in _dependents(client, settings, status)] or ["  none was found"]
            show(text_lines([*lines, "Give them the new CA:", *_HOW]))
            raise CommandError(
                "the rotation is not finished: the old CA is still valid",
                hint="once all clients have the new CA, run 'coord ca rotate --yes' to retire the old one",
            )


def _begin(client: BlockingClient, status: CaStatus, wait_s: float) -> None:
    show_message("Creating a new CA and distributing it to the members")
    status = take_step(client, status, wait_s)
    _warn_of_missing(status)
    head = "The cluster has a new CA, and the old one still works. Now give the new one to the clients:"
    tail = (
        "Then run 'coord ca rotate' again to list the clients that may still need the old CA, and 'coord ca rotate "
        "--yes' to retire it."
    )
    show(text_lines([head, *_HOW, tail]))


def _end(client: BlockingClient, status: CaStatus, wait_s: float) -> None:
    """Finish a CA rotation that is in progress, which retires the old CA.

    This never starts a new rotation, so running `coord ca rotate --yes` twice is harmless.
    """
    if not status.rank[0]:
        raise CommandError(
            "no CA rotation has been started, so --yes has no old CA to retire",
            hint="run 'coord ca rotate' without --yes first",
        )
    had_both = status.phase is Phase.TRUSTED
    while status.phase is not Phase.DONE:
        _check_members(status)
        show_message(
            "Retiring the old CA"
            if status.phase is Phase.SIGNING
            else "Switching the members to certificates from the new CA"
        )
        status = take_step(client, status, wait_s)
    _warn_of_missing(status)
    lines = ["The old CA is retired. Back up the new CA, because copies from before the rotation no longer work."]
    if had_both:
        lines.append(
            "Profiles and CA files still trust the old CA as well as the new one. Refresh them once more to remove it."
        )
    show(text_lines([*lines, *map(printable, _stale_files(status))]))


def _check_members(status: CaStatus) -> None:
    if status.missing:
        hint = (
            "start that member, or remove it with 'coord member remove' if it is permanently lost; then repeat this "
            "command"
        )
        raise CommandError(
            f"cannot retire the old CA while a member may still need it: {status.why_missing}", hint=hint
        )


def _warn_of_missing(status: CaStatus) -> None:
    for one in status.missing:
        show_message(
            printable(
                f"Warning: {one.name} missed this step of the CA rotation, and will catch up automatically when it is "
                f"back: {one.problem}"
            )
        )


def _dependents(client: BlockingClient, settings: Settings, status: CaStatus) -> Iterator[str]:
    hosts = addresses_of(client.member_list().members)
    seen = dict[str, str]()
    for caller in recent_logins(settings)[1]:
        who = caller.client
        # Skip root and anonymous clients on a member's own host, because the profile there picks up the new CA
        # automatically.
        if who.user not in ("root", "") or who.address.strip("[]") not in hosts:
            user = f"user {who.user}" if who.user else "no user"
            seen[f"{user}: {who.program or 'a program'} from {who.address}"] = who.user
    yield from sorted(seen)
    for user in client.user_list().names:
        if user != "root" and user not in seen.values() and not parse_record(user):
            yield f"user {user}: has not connected within the last hour"
    for record in filter(None, map(parse_record, client.role_list().names)):
        if record[1] > time.time():
            yield f"the join token for {record[0]}: create a new one with 'coord invite'"
    yield from _stale_files(status)


def _stale_files(status: CaStatus) -> Iterator[str]:
    for one in status.members:
        if one.hint:
            yield (
                f"{one.name} has outdated CA files, which only other programs read. To update them, run "
                f"on its host: {one.hint}"
            )


def _show(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    with settings.client() as client:
        show(settled(client, _WAIT_S).for_clients.encode())


ca = Group(
    "ca",
    text="Replace the CA of a cluster that was created by 'coord init'.",
    commands=(
        Command(
            "rotate",
            _rotate,
            usage="[flags]",
            text="""
            Give the cluster a new CA, and then retire the old one.

            The first run gives all members a new CA, and clients that have the old one keep working. The next run lists
            the clients that may still need the old CA. With --yes, the command retires the old CA, unless a member is
            down. No node restarts. The command needs the role root and a quorum. After a failure or Ctrl-C, run it
            again to resume.
            """,
            examples="""
            coord ca rotate
            coord profile refresh shop.toml      # each profile
            coord ca rotate                      # who may still need the old CA?
            coord ca rotate --yes
            """,
            flags=(
                Flag("yes", "Retire the old CA, which finishes the rotation. This never starts a new rotation."),
                Flag("wait", "How long each step may wait for the members.", _WAIT_S, duration_value, "DURATION"),
            ),
        ),
        Command(
            "show",
            _show,
            usage="[flags]",
            text="""
            Print the CA file that clients need now.

            This needs the role root. During a rotation, the printed file works both before and after the old CA is
            retired.
            """,
            examples="coord ca show > ca.crt",
        ),
    ),
)
