"""Runs the user's command for each event of `coord watch`, and ends it when the watch is stopped."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from coord.cli.signals import Interrupted, interruptible
from coord.cli.stdio import report_ignored, show_message
from coord.limits import KIB
from coord.tools.errors import CommandError
from coord.tools.guardian.launcher import UnlockedCommand, check_executable
from coord.tools.quoting import quote
from coord.types import Event, Revision

KEY_VARIABLE: Final = "COORD_WATCH_KEY"
TYPE_VARIABLE: Final = "COORD_WATCH_EVENT_TYPE"
_VARIABLE_BYTES_MAX: Final = 32 * os.sysconf("SC_PAGE_SIZE")
"""Linux starts no program that has a longer variable. The name, the `=` and a closing zero byte count too."""


class EventCommands:
    """The commands that the watches of this process are running. `run` may be called from several threads at once."""

    def __init__(self) -> None:
        self._running: set[UnlockedCommand] = set()
        self._changed = threading.Condition()
        self._is_stopped = False

    @contextmanager
    def ending_with_watch(self) -> Iterator[None]:
        """End the commands, and wait for them, when the block ends or a signal asks this process to end.

        The command of a restarted watch would otherwise run beside them. Afterwards the signal has its usual effect.
        """
        try:
            with interruptible():
                try:
                    yield
                finally:
                    self._end_all()
        except Interrupted as interrupted:
            signal.raise_signal(interrupted.number)
            raise

    def run(self, command: Sequence[str], event: Event, revision: Revision) -> None:
        """Run `command` for an event. If it fails, report that, and raise a `CommandError` without text."""
        try:
            check_executable(command)
            exit_code = self._run(UnlockedCommand(command, _environ_for(event, revision)))
        except CommandError as error:
            why = error.text
        except OSError as error:
            why = f"exec: {quote(command[0])}: {error.strerror}"
        else:
            if exit_code == 0:
                return
            why = f"exit status {exit_code}" if exit_code > 0 else f"signal {-exit_code}"
        show_message(f"command [{' '.join(map(quote, command))}] error ({why})")
        raise CommandError("")

    def _run(self, guarded: UnlockedCommand) -> int:
        if threading.current_thread() is threading.main_thread():
            # A signal interrupts this very thread, and leaving the block ends the command.
            with guarded:
                return guarded.wait().exit_code
        with self._changed:
            self._exit_if_stopped()
            self._running.add(guarded)
        try:
            with guarded:
                return guarded.wait().exit_code
        finally:
            with self._changed:
                self._running.remove(guarded)
                self._changed.notify_all()
            self._exit_if_stopped()

    def _exit_if_stopped(self) -> None:
        if self._is_stopped:
            raise SystemExit  # this ends only the calling thread, and reports no failure

    def _end_all(self) -> None:
        with self._changed:
            self._is_stopped = True
            for guarded in self._running:
                guarded.end()
            self._changed.wait_for(lambda: not self._running)


def _environ_for(event: Event, revision: Revision) -> dict[str, str]:
    own = {
        "COORD_WATCH_REVISION": str(revision),
        TYPE_VARIABLE: quote(event.type.name),
        KEY_VARIABLE: quote(event.kv.key),
        "COORD_WATCH_VALUE": quote(event.kv.value),
    }
    environ = {**os.environ, **own}
    for name, text in own.items():
        if len(os.fsencode(f"{name}={text}\0")) > _VARIABLE_BYTES_MAX:
            del environ[name]
            warning = (
                f"the command runs without {name} for revision {revision}, because a variable holds at most "
                f"{_VARIABLE_BYTES_MAX // KIB} KiB: let the command read it with 'coord get'"
            )
            report_ignored([warning])
    return environ
