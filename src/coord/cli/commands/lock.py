"""`coord lock`: hold a lock while a command runs, or until Ctrl-C."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed, duration_value
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.output.printer import Printer
from coord.cli.signals import TTL, Interrupted, interrupted_waiting, interruptible, ttl_of
from coord.cli.stdio import show
from coord.cli.waiting import holding
from coord.client.recipes.lock.sync import BlockingLock
from coord.client.recipes.session.sync import BlockingSession
from coord.client.sync.client import BlockingClient
from coord.errors import LockLost
from coord.tools.errors import CommandError, bad_arguments
from coord.tools.guardian.launcher import GuardedCommand, check_executable

_BAD_NUMBER: Final = "lock takes a lock name argument and an optional command to execute"


def _lock(line: Parsed, settings: Settings) -> None:
    if not line.words:
        raise bad_arguments(_BAD_NUMBER, "coord lock <name> [-- command [arguments]]")
    name, *command = line.words
    key, ttl_s = os.fsencode(name), ttl_of(line)
    wait_s = line.seconds("wait") if "wait" in line.given else None
    printer = settings.printer("get")
    if command:
        check_executable(command)
    with interruptible(), settings.client(exactly_once=True) as client:
        is_held = False
        try:
            with holding(client, ttl_s, lambda one, left_s: one.lock(key, wait=left_s), wait_s) as (session, lock):
                is_held = True
                if command:
                    _run(command, session, lock)
                else:
                    _hold(client, lock, printer)
        except Interrupted:
            # Once the command runs nothing interrupts: it gets the signal, and its end is awaited.
            if command or not is_held:
                raise interrupted_waiting() from None


def _hold(client: BlockingClient, lock: BlockingLock, printer: Printer) -> None:
    response = client.range_response(lock.key)
    if not response.kvs:
        raise CommandError("lock lost on init")
    show(printer.get(response))
    lock.lost.wait()


def _run(command: Sequence[str], session: BlockingSession, lock: BlockingLock) -> None:
    environ = {**os.environ, "COORD_LOCK_KEY": os.fsdecode(lock.key), "COORD_LOCK_REV": str(lock.fence)}
    guarded = GuardedCommand(command, environ, lock, session.lease_deadline)
    with guarded.forwarding_signals(), guarded:
        ended = guarded.wait()
    if ended.was_terminated:
        with cluster_errors(ended.status or 1):
            lock.check()
            raise LockLost(f"{lock.name} was lost")
    if ended.status:
        raise CommandError("", status=ended.status)


lock = Command(
    "lock",
    _lock,
    usage="<name> [-- command [arguments]]",
    text="""
    Hold the lock <name> while a command runs. Without a command, print the key of the lock and hold it until Ctrl-C.

    The command finds the key in COORD_LOCK_KEY and the fencing token in COORD_LOCK_REV. Every new holder has a higher
    token, so that a resource can reject writes with an older one. The exit status is that of the command, or 128 + n
    if signal n ended it. The command has no standard input. 'coord lock' passes signals on to it.

    The command runs in a process group of its own. When the lock is lost, the group gets SIGTERM, and SIGKILL before
    anybody else can get the lock. A guardian process does the same if 'coord lock' is killed, or stopped for longer
    than the TTL. It cannot reach children that leave the group, such as daemons. When the command ends, the rest of
    its group is terminated before the lock is released.
    """,
    examples="""
    coord lock jobs/nightly -- ./nightly.sh      # one host at a time
    coord lock jobs/nightly --wait=0 -- date     # or not at all, if somebody has it
    coord lock deploy                            # until Ctrl-C
    """,
    flags=(
        TTL,
        Flag(
            "wait",
            "How long to wait for the cluster and the lock. 0 tries once; without this flag there is no limit.",
            "",
            duration_value,
            "DURATION",
        ),
    ),
)
