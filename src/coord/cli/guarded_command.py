"""Runs the child command that follows `--`, and terminates it if the lock that it runs under is lost."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from shutil import which
from subprocess import DEVNULL

from coord.cli.flags import Parsed
from coord.cli.global_flags import cluster_errors
from coord.cli.guardian.launcher import CommandExit, GuardedCommand, check_executable
from coord.cli.guardian.process import FENCE_VARIABLE
from coord.cli.stdio import report_ignored
from coord.client.recipes.lock.lock import BlockingOwnership
from coord.client.recipes.session import BlockingSession
from coord.client.sync import for_commands
from coord.command_base.errors import CommandError
from coord.errors import LockLost
from coord.text.quoting import quote


class Stopped(CommandError):
    """The work failed because a signal interrupted it, although the command exited with 0.

    Many programs exit with 0 when they are told to stop, although their work is only half done.
    """

    def __init__(self, receiver: str, number: int) -> None:
        self.signal_name = signal.Signals(number).name
        super().__init__(f"{receiver} received {self.signal_name}, so this run counts as failed", status=128 + number)


def split_command(line: Parsed, count: int) -> tuple[Sequence[str], Sequence[str]]:
    """Split the positional words into coord's own arguments and the child command.

    There is a child command only if `--` comes after exactly `count` arguments. Otherwise it is returned empty.
    """
    if line.after_dashes and len(line.words) == count and which(word := line.words[-line.after_dashes]):
        # The word after `--` names an executable, so the user probably meant it as a command and forgot an argument.
        # This is only a warning, because `--` before an ordinary argument has always been allowed.
        report_ignored(
            [
                f"{quote(word)} is treated as an argument, and is not run: to run it as a command, give {count} "
                "arguments before --"
            ]
        )
    if not line.after_dashes or len(line.words) - line.after_dashes != count:
        return line.words, ()
    check_executable(line.words[count:])
    return line.words[:count], line.words[count:]


def mark_of(key: bytes, token: int) -> str:
    """Return a short word that tells one holder from others. A key ends with its lease's id, and may be very long."""
    return f"{key[-16:].hex()}.{token}"


def default_fence_of(lock: BlockingOwnership) -> str:
    """Return what `fence_flag.py` needs to fence a script's writes with `lock`, or "" if that lock does not fence."""
    if not lock._held.contender.fences_by_default:
        return ""
    cluster_id, namespace, endpoints = for_commands.place_of(lock)
    return " ".join(["", mark_of(lock.key, lock.fence), str(cluster_id), namespace.encode().hex(), *endpoints])


def environ_under(lock: BlockingOwnership, default_fence: str) -> dict[str, str]:
    """Return the environment for a child command, with the key, the token and the default fence of `lock` added."""
    own = {"COORD_LOCK_KEY": os.fsdecode(lock.key), "COORD_LOCK_REV": str(lock.fence), FENCE_VARIABLE: default_fence}
    return {**os.environ, **own}


def run_guarded(
    command: Sequence[str],
    session: BlockingSession,
    lock: BlockingOwnership | None,
    *,
    awaits_leftovers: bool,
    default_fence: str = "",
    has_stdin: bool = True,
    signals: ExitStack | None = None,
    before_sigterm: Callable[[], float] | None = None,
    on_failure: Callable[[], object] = lambda: None,
) -> CommandExit:
    """Run a command until it ends or `lock` is lost. Raises `CommandError` with its status, unless it exits with 0.

    Signals are forwarded to the command. The handlers that do so are normally removed when it ends. If the caller
    passes an `ExitStack` as `signals`, they stay until that is closed, so a late signal cannot interrupt its cleanup.

    With `awaits_leftovers`, processes that outlive a command that exits with 0 are part of its work. The call waits for
    them, and raises `Stopped` if a signal cuts them short. Otherwise they are terminated after a moment.

    `on_failure` is called as soon as the command itself has failed, unless the lock was lost first. Processes that the
    command started may still be running then.
    """
    environ = dict(os.environ) if lock is None else environ_under(lock, default_fence)
    stdin = None if has_stdin else DEVNULL
    guarded = GuardedCommand(
        command, environ, lock, session._holder.lease_deadline, stdin, awaits_leftovers=awaits_leftovers
    )
    with ExitStack() as own:
        (signals or own).enter_context(guarded.forwarding_signals(before_sigterm))
        with guarded:
            ended = guarded.wait(on_failure)
    if ended.was_terminated and lock is not None:
        with cluster_errors(ended.status or 1):
            lock.check()
            raise LockLost(f"{lock.name} was lost")
    if ended.status:
        raise CommandError("", status=ended.status)
    if awaits_leftovers and ended.is_cut_short:
        raise Stopped("processes that the command left behind", ended.stop_signal)
    return ended
