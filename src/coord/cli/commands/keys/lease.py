"""`coord lease`: grant, revoke, timetolive, list, keep-alive."""

from __future__ import annotations

import sys
import time
from contextlib import suppress
from typing import Final

from coord.cli.command import Command, Group
from coord.cli.flags import Flag, Parsed, plain_int, refuse_extra_arguments, seconds_value, text_value
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.output.printer import Printer, Report
from coord.cli.stdio import show, show_message
from coord.client.responses import LeaseLeasesResponse
from coord.client.sync.client import BlockingClient
from coord.command_base.errors import EXIT_CONNECTION, bad_arguments
from coord.command_base.wait import Wait
from coord.errors import (
    ApiError,
    CoordError,
    NotFound,
    PermissionDenied,
)
from coord.text.moments import local_time
from coord.text.printable import printable
from coord.types import LeaseId

_RENEWALS_PER_TTL: Final = 3
_PAUSE_S: Final = 0.2
"""The longest pause before a failed lease renewal is retried. It is short enough for several attempts to fit into the
shortest TTL."""


def _lease_of(line: Parsed, usage: str) -> LeaseId:
    if len(line.words) != 1:
        raise bad_arguments(usage, "'coord lease list' prints the lease ids")
    try:
        return LeaseId(plain_int(line.words[0], 16))
    except ValueError as error:
        raise bad_arguments(
            f"bad lease ID arg ({error}), expecting ID in Hex", "'coord lease list' prints the ids"
        ) from None


def _grant(line: Parsed, settings: Settings) -> None:
    if len(line.words) != 1:
        raise bad_arguments("lease grant command needs TTL argument", "coord lease grant <seconds>")
    try:
        ttl_s = seconds_value(line.words[0], plain_int)
    except ValueError as error:
        raise bad_arguments(f"bad TTL ({error})", "a TTL is a number of seconds, or a duration such as 5m") from None
    printer = settings.printer("grant")
    with settings.client() as client, cluster_errors(template="failed to grant lease ({})"):
        response = client.lease_grant(ttl_s)
    show(printer.grant(response))


def _revoke_all(line: Parsed, settings: Settings) -> None:
    if line.words or not (user := line.text("of-user")):
        raise bad_arguments(
            "--of-user needs a user name, and cannot be combined with a lease id",
            "for example: coord lease revoke --of-user shop",
        )
    printer = settings.printer("report")
    revoked = 0
    with settings.client() as client, cluster_errors(template="failed to revoke lease ({})"):
        # Revoke only about as many leases as the user has now. Otherwise a program that keeps leaking new leases would
        # keep the loop below running forever.
        found = client.user_leases(user)
        asked = found.count
        while found.leases and asked > 0:
            for lease in found.leases:
                with suppress(NotFound):
                    client.lease_revoke(lease)
                    revoked += 1
            asked -= len(found.leases)
            found = client.user_leases(user)
    words = [f"Leases of user {user} revoked: {revoked}."]
    if found.count:
        words.append(
            f"The user still has {found.count} leases, because new ones were granted meanwhile: stop its programs, or "
            "limit its leases with 'coord user limit'."
        )
    show(printer.report(Report("leases", (), (), {"revoked": revoked, "left": found.count}, words)))


def _revoke(line: Parsed, settings: Settings) -> None:
    if "of-user" in line.given:
        _revoke_all(line, settings)
        return
    lease = _lease_of(line, "lease revoke command needs 1 argument")
    printer = settings.printer("revoke")
    with settings.client() as client, cluster_errors(template="failed to revoke lease ({})"):
        response = client.lease_revoke(lease)
    show(printer.revoke(lease, response))


def _time_to_live(line: Parsed, settings: Settings) -> None:
    lease = _lease_of(line, "lease timetolive command needs lease ID as argument")
    printer = settings.printer("time_to_live")
    with settings.client() as client, cluster_errors(EXIT_CONNECTION):
        response = client.lease_time_to_live(lease, keys=line.on("keys"))
    show(printer.time_to_live(response, line.on("keys")))
    # The line about the lease's holder would break scripts that parse etcdctl's output, so it is printed only with
    # `--holder` or on a terminal.
    if settings.format == "simple" and response.granted_ttl_s and (line.on("holder") or sys.stdout.isatty()):
        holder = response.holder
        text = (
            f"held by {holder}, granted at {local_time(holder.granted_ms)}" if holder else "held by an unknown holder"
        )
        show(f"{printable(text)}\n".encode())


def _list(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    printer = settings.printer("leases")
    with settings.client() as client, cluster_errors(EXIT_CONNECTION):
        try:
            response = client.leases_response()
        except PermissionDenied as refusal:
            # Under etcd's permission rule, listing leases is denied if any lease has a key that this user may not read,
            # such as another team's lock. Fall back to listing only the user's own leases.
            try:
                own = client.user_leases(settings.user)
            except ApiError:
                raise refusal from None
            response = LeaseLeasesResponse(own.header, list(map(LeaseId, own.leases)))
            show_message(
                f"you do not have permission to list all leases, so only your own are shown ({len(own.leases)} of "
                f"{own.count})"
            )
    show(printer.leases(response))


def _keep_alive(line: Parsed, settings: Settings) -> None:
    lease = _lease_of(line, "lease keep-alive command needs lease ID as argument")
    printer = settings.printer("keep_alive")
    with settings.client(is_lasting=True) as client:
        if line.on("once"):
            with cluster_errors(EXIT_CONNECTION):
                show(printer.keep_alive(client.lease_keep_alive_once(lease)))
            return
        with cluster_errors(EXIT_CONNECTION):
            _renew_until_gone(client, lease, printer)
    if settings.format == "simple":
        show(b"lease %016x expired or revoked.\n" % lease)


def _renew_until_gone(client: BlockingClient, lease: LeaseId, printer: Printer) -> None:
    """Renew a lease until it expires or is revoked. A failed renewal is retried while the lease may still be alive."""
    ttl_s = 0
    wait = Wait(0)
    while True:
        sent_s = time.monotonic()
        try:
            response = client.lease_keep_alive_once(lease, ttl_s=ttl_s)
        except NotFound:
            return
        except CoordError as error:
            if not wait.outlasts(error):
                raise
            wait.pause()
            continue
        ttl_s = response.ttl_s
        wait = Wait(sent_s + ttl_s - time.monotonic(), pause_s_max=_PAUSE_S)
        show(printer.keep_alive(response))
        time.sleep(max(sent_s + ttl_s / _RENEWALS_PER_TTL - time.monotonic(), 0.0))


lease = Group(
    "lease",
    text="Grant, renew, list and revoke leases. When a lease expires or is revoked, the keys attached to it are "
    "deleted.",
    commands=(
        Command(
            "grant",
            _grant,
            usage="<ttl>",
            text="""
            Grant a lease that expires after <ttl> seconds without a renewal.

            Prints the id of the lease, for 'coord put --lease' and the other lease commands. The node raises a TTL that
            is below its minimum.
            """,
            examples="""
            coord lease grant 60
            coord lease grant 60 -w jsonl            # {"id":"694d71ddacfda227","ttl":60}
            """,
        ),
        Command(
            "revoke",
            _revoke,
            usage="<leaseID> | --of-user <name>",
            text="Revoke a lease, and delete the keys attached to it.",
            examples="""
            coord lease revoke 694d71ddacfda227
            coord lease revoke --of-user shop
            """,
            flags=(
                Flag(
                    "of-user",
                    "Revoke all leases of this user, even if the user has been deleted.",
                    "",
                    text_value,
                    "NAME",
                    means="user",
                ),
            ),
        ),
        Command(
            "timetolive",
            _time_to_live,
            usage="<leaseID> [flags]",
            text="Show the remaining time of a lease.",
            examples="""
            coord lease timetolive 694d71ddacfda227
            coord lease timetolive 694d71ddacfda227 --keys
            """,
            flags=(
                Flag("keys", "Show the keys attached to the lease."),
                Flag("holder", "Show the client that requested the lease. On a terminal, it is always shown."),
            ),
        ),
        Command("list", _list, usage="", text="List all leases.", examples="coord lease list"),
        Command(
            "keep-alive",
            _keep_alive,
            usage="<leaseID> [flags]",
            text="Keep renewing a lease until it expires, it is revoked, or you press Ctrl-C.",
            examples="""
            coord lease keep-alive 694d71ddacfda227
            coord lease keep-alive 694d71ddacfda227 --once
            """,
            flags=(Flag("once", "Renew the lease once, and exit."),),
        ),
    ),
)
