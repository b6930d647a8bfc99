"""`coord register`: register an instance of a service while the command runs."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed, duration_value, list_value, text_value
from coord.cli.global_flags import Settings
from coord.cli.guarded_command import run_guarded, split_command
from coord.cli.output.printer import RegistrationUpdate
from coord.cli.signals import TTL, Interrupted, interrupted_waiting, interruptible, ttl_of
from coord.cli.stdio import show, show_message
from coord.cli.waiting import holding
from coord.client.recipes.registration.blocking import BlockingRegistration
from coord.client.recipes.session import BlockingSession
from coord.command_base.errors import bad_arguments
from coord.text.quoting import quote

_POLL_S: Final = 0.2
"""The registration's local state is checked this often for changes to print. The check sends no request, and the delay
is too short for a person to notice."""


def _register(line: Parsed, settings: Settings) -> None:
    words, command = split_command(line, 2)
    if len(words) != 2:
        raise bad_arguments(
            "register needs two arguments: a service name, and the address of the instance",
            "for example: coord register api 10.0.0.5:80",
        )
    service, address = words
    check = _check_of(line)
    metadata = _metadata_of(line.texts("metadata"))
    ttl_s = ttl_of(line)
    if (drain_s := line.seconds("drain")) < 0:
        raise bad_arguments("--drain cannot be negative")
    printer = settings.printer("registration")
    name = os.fsencode(service)
    interval_s = line.seconds("check-interval")

    def registering(session: BlockingSession, _: float | None) -> BlockingRegistration:
        return session.register(name, address, metadata=metadata, check=check, check_interval=interval_s)

    def show_as_message(update: RegistrationUpdate) -> None:
        show_message(os.fsdecode(printer.registration(update)).rstrip())

    with interruptible(), settings.client(exactly_once=True, is_lasting=True) as client:
        has_begun = False
        ended = threading.Event()
        try:
            with holding(client, ttl_s, registering) as (session, registration):
                follow = partial(_show_registration, service, registration, ended)
                if command:
                    # Registration updates go to stderr, because stdout belongs to the child command. The child runs
                    # without a lock, so losing the session does not terminate it (S28).
                    reporter = threading.Thread(target=follow, args=(show_as_message,), daemon=True)
                    reporter.start()
                    try:
                        drain = partial(_drain, registration, drain_s) if drain_s else None
                        run_guarded(command, session, None, awaits_leftovers=False, before_sigterm=drain)
                    finally:
                        ended.set()
                        reporter.join()
                else:
                    has_begun = True
                    follow(lambda update: show(printer.registration(update)))
        except Interrupted:
            if not has_begun:
                raise interrupted_waiting() from None


def _drain(registration: BlockingRegistration, drain_s: float) -> float:
    """Deregister the instance, and return how long to wait before SIGTERM is passed to the server.

    The wait lets clients notice that the instance is gone. If the server stopped first, their connections would be
    reset.
    """
    was_registered = registration.is_registered
    registration.__exit__()
    return drain_s if was_registered else 0


def _check_of(line: Parsed) -> str | None:
    url = line.text("check-http")
    address = line.text("check-tcp")
    if url and address:
        raise bad_arguments("`--check-http` and `--check-tcp` are mutually exclusive")
    return url or (f"tcp://{address}" if address else None)


def _metadata_of(items: tuple[str, ...]) -> Mapping[str, str]:
    metadata = {}
    for item in items:
        name, equals, value = item.partition("=")
        if not equals or not name:
            raise bad_arguments(f"bad metadata {quote(item)}", "use the form --metadata name=value")
        metadata[name] = value
    return metadata


def _show_registration(
    service: str,
    registration: BlockingRegistration,
    ended: threading.Event,
    show_update: Callable[[RegistrationUpdate], None],
) -> None:
    """Call `show_update` whenever the instance is registered or withdrawn, or the reason changes, until `ended`."""
    known = False, registration.why_not
    while not ended.is_set():
        now = registration.is_registered, "" if registration.is_registered else registration.why_not
        if now != known:
            known = now
            show_update(RegistrationUpdate(service, registration.instance, *now))
        ended.wait(_POLL_S)


register = Command(
    "register",
    _register,
    usage="<service> <address> [flags] [-- command [arguments]]",
    text="""
    Register an instance of a service until Ctrl-C. Others find it with 'coord discover' or a client.

    With a check, the instance is registered only while the check passes. It is removed at once after Ctrl-C, and when
    the TTL expires after a crash. If the cluster is down or full, even at startup, the command prints a warning, keeps
    running, and registers as soon as it can.

    With a command after --, the instance is registered while that runs, and the exit status is the command's. The
    command starts once the cluster has answered, and is not terminated by a later outage. For a server, set --drain:
    SIGTERM then deregisters the instance first, and is forwarded to the command after that delay.
    """,
    examples="""
    coord register api 10.0.0.5:80
    coord register api 10.0.0.5:80 --metadata zone=a,version=2
    coord register api 10.0.0.5:80 --check-http http://10.0.0.5:80/health -- ./server
    """,
    flags=(
        Flag(
            "metadata",
            "Metadata of the instance, which clients see when they discover it.",
            (),
            list_value,
            "NAME=VALUE,…",
        ),
        Flag(
            "check-http",
            "The instance is healthy if a GET of this http or https URL returns a status from 200 to 399. Up to "
            "five redirects with the same scheme, host and port are followed.",
            "",
            text_value,
            "URL",
        ),
        Flag("check-tcp", "The instance is healthy if this address accepts connections.", "", text_value, "HOST:PORT"),
        Flag("check-interval", "Time between two checks.", 2.0, duration_value, "DURATION"),
        Flag(
            "drain",
            "On SIGTERM, deregister the instance, and wait this long before forwarding the signal to the command.",
            0.0,
            duration_value,
            "DURATION",
        ),
        TTL,
    ),
)
