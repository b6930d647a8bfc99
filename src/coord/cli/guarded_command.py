"""Runs the child command that follows `--`, and terminates it if the lock that it runs under is lost."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from shutil import which
from subprocess import DEVNULL

from coord.cli.flags import Parsed
from coord.cli.global_flags import cluster_errors
from coord.cli.stdio import report_ignored
from coord.client.recipes.locks.lock.sync import BlockingOwnership
from coord.client.recipes.session.sync import BlockingSession
from coord.errors import LockLost
from coord.tools.errors import CommandError
from coord.tools.guardian.launcher import CommandExit, GuardedCommand, check_executable
from coord.tools.quoting import quote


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


def environ_under(lock: BlockingOwnership) -> dict[str, str]:
    """Return the environment for a child command, with the key and the fencing token of `lock` added."""
    return {**os.environ, "COORD_LOCK_KEY": os.fsdecode(lock.key), "COORD_LOCK_REV": str(lock.fence)}


def run_guarded(
    command: Sequence[str],
    session: BlockingSession,
    lock: BlockingOwnership | None,
    *,
    has_stdin: bool = True,
    signals: ExitStack | None = None,
    before_sigterm: Callable[[], float] | None = None,
    on_exit: Callable[[int], object] = lambda _: None,
) -> CommandExit:
    """Run a command until it ends or `lock` is lost. Raises `CommandError` with its status, unless it exits with 0.

    Signals are forwarded to the command. The handlers that do so are normally removed when it ends. If the caller
    passes an `ExitStack` as `signals`, they stay until that is closed, so a late signal cannot interrupt its cleanup.

    `on_exit` is called with the exit code as soon as the command itself exits, unless the lock was lost first.
    Processes that the command started may still be running then.
    """
    environ = dict(os.environ) if lock is None else environ_under(lock)
    guarded = GuardedCommand(command, environ, lock, session.lease_deadline, None if has_stdin else DEVNULL)
    with ExitStack() as own:
        (signals or own).enter_context(guarded.forwarding_signals(before_sigterm))
        with guarded:
            ended = guarded.wait(on_exit)
    if ended.was_terminated and lock is not None:
        with cluster_errors(ended.status or 1):
            lock.check()
            raise LockLost(f"{lock.name} was lost")
    if ended.status:
        raise CommandError("", status=ended.status)
    return ended
