"""`coord locks`: lists the holders and waiters of locks. `coord locks break` takes a lock from its holder."""

from __future__ import annotations

import os
import threading
from collections.abc import Sequence
from typing import Any, Final

from coord.cli.command import Command
from coord.cli.confirmation import confirm
from coord.cli.flags import Flag, Parsed, plain_int, text_value
from coord.cli.global_flags import Settings
from coord.cli.output.json import document
from coord.cli.output.locks import as_object, as_text, holder_text, layout, lock_object, share_of, why_no_holder
from coord.cli.signals import Interrupted, interruptible
from coord.cli.stdio import exit_when_reader_closes, show, show_message
from coord.client.admin.locks import LockRequest, LocksResponse
from coord.client.sync.client import BlockingClient
from coord.command_base.errors import CommandError, bad_arguments
from coord.command_base.wait import may_pass
from coord.errors import CoordError, FenceLost, ResourceExhausted
from coord.text.printable import printable

_POLL_S: Final = 0.5
"""With `--watch`, the locks are listed again at this interval: often enough for a person, and cheap for the node."""
_KEYS_SHOWN: Final = 20


def _locks(line: Parsed, settings: Settings) -> None:
    settings.printer("report")
    is_break = list(line.words[:1]) == ["break"]
    if len(line.words) != 2 if is_break else len(line.words) > 1:
        raise bad_arguments(
            "locks accepts at most one prefix, or 'break' followed by one lock name",
            "for example: coord locks break jobs/nightly",
        )
    if wrong := [flag for flag in (("watch",) if is_break else ("yes", "lease")) if flag in line.given]:
        use = "coord locks [PREFIX]" if is_break else "coord locks break NAME"
        raise bad_arguments(
            f"--{wrong[0]} cannot be used with this form of 'coord locks'", f"it works only with '{use}'"
        )
    name = os.fsencode(line.words[-1]) if line.words else b""
    with settings.client(exactly_once=is_break) as client:
        if is_break:
            _break(client, name, line, settings)
        elif line.on("watch"):
            _follow(client, name, settings)
        else:
            show(_listing(client.locks(name), name, settings))


def _listing(response: LocksResponse, prefix: bytes, settings: Settings, *, is_update: bool = False) -> bytes:
    if settings.format == "jsonl" and not is_update:
        if response.more:
            show_message("not all locks are shown: use a longer prefix to narrow the list")
        return b"".join(document(lock_object(lock)) for lock in response.locks)
    if settings.is_json:
        return document({"locks": [lock_object(lock) for lock in response.locks], "more": response.more})
    return layout(response, prefix, as_table=settings.format == "table", with_time=is_update)


def _follow(client: BlockingClient, prefix: bytes, settings: Settings) -> None:
    """Print the locks, and again whenever a holder or a waiter has changed."""
    exit_when_reader_closes()
    before: object = None
    is_stale = False
    try:
        with interruptible():
            while True:
                try:
                    response = client.locks(prefix)
                except CoordError as error:
                    if before is None or not may_pass(error):
                        raise
                    if not is_stale:
                        why = error if isinstance(error, ResourceExhausted) else "the cluster does not answer"
                        show_message(f"{why}: the last list of locks may be out of date")
                    is_stale = True
                else:
                    state = [
                        (lock.holder_count, [(one.key, one.fence, one.value) for one in (*lock.holders, *lock.waiters)])
                        for lock in response.locks
                    ]
                    if state != before or is_stale:
                        show(_listing(response, prefix, settings, is_update=True))
                    before = state
                    is_stale = False
                threading.Event().wait(_POLL_S)
    except Interrupted:
        return


def _break(client: BlockingClient, name: bytes, line: Parsed, settings: Settings) -> None:
    holder = _chosen_holder(client, name, line.text("lease"))
    lease = holder.lease.id
    locks = client.locks(lease=lease).locks
    contenders = {one.key for lock in locks for one in (*lock.holders, *lock.waiters)}
    keys = [key for key in client.lease_time_to_live(lease, keys=True).keys if key not in contenders]
    others = [one for lock in locks if (one := share_of(lock, lease, holder.key))]
    others += [f"the key {as_text(key)}" for key in keys[:_KEYS_SHOWN]]
    if len(keys) > _KEYS_SHOWN:
        others.append(f"{len(keys) - _KEYS_SHOWN} more keys")
    role = "held or awaited" if holder.may_hold else "held"
    plan = [
        f"{as_text(name)} is {role} by {holder_text(holder.lease)}, with fencing token {holder.fence}.",
        f"Breaking the lock revokes that client's session (lease {lease:016x})"
        + (", which also removes:" if others else ", which holds nothing else."),
        *(f"  {one}" for one in others),
    ]
    _show_plan(plan, is_for_program=settings.is_json)
    confirm(line, "End the session?")
    try:
        client.break_lock(holder)
    except FenceLost:
        hint = "run the command again to see who holds it now"
        raise CommandError(
            "nothing was revoked: that session has lost or released the lock in the meantime", hint=hint
        ) from None
    done: dict[str, Any] = {"name": as_text(name), "broken": as_object(holder), "also_ended": others}
    show(document(done) if settings.is_json else b"The session has ended.\n")


def _chosen_holder(client: BlockingClient, name: bytes, lease: str) -> LockRequest:
    try:
        chosen = plain_int(lease, 16) if lease else 0
    except ValueError:
        raise bad_arguments("--lease must be a lease id in hexadecimal", "'coord locks' prints the ids") from None
    locks = [lock for lock in client.locks(name, lease=chosen).locks if lock.name == name]
    holders = [one for lock in locks for one in lock.holders if chosen in (0, one.lease.id)]
    holders += [one for lock in locks for one in lock.waiters if one.may_hold and one.lease.id == chosen]
    for lock in locks:
        if not chosen and not lock.holders:
            first = lock.waiters[0]
            hint = (
                "the older key may be another lock that is held, or a program's data: 'coord explain --key KEY' "
                "shows who owns it. Rename this lock, or ask that owner to release the key"
            )
            if first.may_hold:
                hint = f"to revoke the session of {holder_text(first.lease)} anyway, add --lease={first.lease.id:016x}"
            raise CommandError(f"no session was revoked. {why_no_holder(lock)}", hint=hint)
    if not holders:
        who = f"lease {chosen:016x} does not hold" if chosen else "nobody holds"
        raise CommandError(f"{who} the lock {as_text(name)}", hint="'coord locks' lists the locks that you may see")
    if len({one.lease.id for one in holders}) > 1:
        hint = "choose one with --lease: 'coord locks' prints the ids"
        raise CommandError(f"{len(holders)} sessions hold {as_text(name)}", hint=hint)
    return holders[0]


def _show_plan(plan: Sequence[str], *, is_for_program: bool) -> None:
    for text in map(printable, plan):
        if is_for_program:
            show_message(text)
        else:
            show(f"{text}\n".encode())


locks = Command(
    "locks",
    _locks,
    usage="[prefix] [flags] | break <name> [flags]",
    means={"prefix": "lock", "name": "lock"},
    text="""
    List locks, semaphores and elections: who holds each, since when, and who waits, in order.

    Locks of etcd clients are listed too, if they are stored in the format of etcd's Go client. With --watch it checks
    twice a second, and prints the list again when it has changed.

    'coord locks break <name>' revokes the session of the lock's holder. It first shows what else that session holds,
    and asks for confirmation. If the lock changes hands meanwhile, nothing is revoked. If the lock's state is listed as
    unknown, specify the session with --lease.
    """,
    examples="""
    coord locks
    coord locks jobs/ --watch
    coord locks -w json
    coord locks break jobs/nightly
    """,
    flags=(
        Flag("watch", "Keep running, and print the list again after each change."),
        Flag("yes", "With break: do not ask for confirmation."),
        Flag(
            "lease",
            "With break: the lease of the session to revoke, if several sessions hold the lock.",
            "",
            text_value,
            "ID",
        ),
    ),
)
