"""Runs the command that follows `--`, for as long as something is held."""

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
    """Return the arguments and the command. There is one only if `--` follows exactly `count` arguments."""
    if line.after_dashes and len(line.words) == count and which(word := line.words[-line.after_dashes]):
        # No refusal, because `--` before an argument has always been allowed.
        report_ignored([f"{quote(word)} is taken as an argument: a command needs {count} arguments before --"])
    if not line.after_dashes or len(line.words) - line.after_dashes != count:
        return line.words, ()
    check_executable(line.words[count:])
    return line.words[:count], line.words[count:]


def environ_under(lock: BlockingOwnership) -> dict[str, str]:
    """Return the environment of a command, with the fence of what is held."""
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

    With `signals`, a signal after the command's end has no effect until that stack is closed. `on_exit` is as for
    `GuardedCommand.wait`.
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
