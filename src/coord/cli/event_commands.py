"""Runs the user's command for each event of `coord watch`, and ends it when the watch is stopped."""

from __future__ import annotations

import os
import signal
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

from coord.cli.guardian.process import descendants, kill, set_subreaper, without
from coord.cli.signals import Interrupted, interruptible
from coord.cli.stdio import show_message
from coord.command_base.errors import CommandError
from coord.command_base.wait import Wait
from coord.limits import KIB
from coord.text.quoting import quote
from coord.types import Event, Revision

KEY_VARIABLE: Final = "COORD_WATCH_KEY"
TYPE_VARIABLE: Final = "COORD_WATCH_EVENT_TYPE"
_VALUE_VARIABLE: Final = "COORD_WATCH_VALUE"
_GRACE_S: Final = 3.0
"""The time between SIGTERM and SIGKILL."""
_POLL_S: Final = 0.02
_VARIABLE_BYTES_MAX: Final = 32 * os.sysconf("SC_PAGE_SIZE")
"""Linux starts no program that has a longer variable. The name, the `=` and a closing zero byte count too."""


class EventCommands:
    """The commands that the watches of this process are running. `run` may be called from several threads at once.

    They are plain children, without the guardian of `coord lock`, which would make each event many times slower. They
    stay in this process group, so that they can prompt on the terminal.
    """

    def __init__(self) -> None:
        self._running: set[subprocess.Popen[bytes]] = set()
        self._lock = threading.Lock()
        self._others: set[int] | None = None
        """The descendants that this process had before its first command, or None until then."""

    @contextmanager
    def ending_with_watch(self) -> Iterator[None]:
        """End the commands, and wait for them, when the block ends or a signal asks this process to end.

        The command of a restarted watch would otherwise run beside them. Afterwards the signal has its usual effect.
        """
        try:
            with interruptible():
                # `interruptible` ignores SIGCHLD, and every command would then seem to exit with 0.
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                try:
                    yield
                finally:
                    self.end_all()
        except Interrupted as interrupted:
            signal.raise_signal(interrupted.number)
            raise

    def run(self, command: Sequence[str], event: Event, revision: Revision, *, has_value: bool) -> None:
        """Run `command` for an event. If that fails, report it, and raise a `CommandError` without text."""
        try:
            exit_code = self._run(command, _environ_for(event, revision, has_value=has_value))
        except _TooLongError as error:
            why = str(error)
        except FileNotFoundError:
            why = f"exec: {quote(command[0])}: executable file not found in $PATH"
        except OSError as error:
            why = f"exec: {quote(command[0])}: {error.strerror}"
        else:
            if exit_code == 0:
                return
            why = f"exit status {exit_code}" if exit_code > 0 else f"signal {-exit_code}"
        show_message(f"command [{' '.join(map(quote, command))}] error ({why})")
        raise CommandError("")

    def end_all(self) -> None:
        """End the running commands and their descendants, and wait for them. The process must exit afterwards."""
        # The lock is never released, so that no thread starts another command, or reports an ended one as failed.
        self._lock.acquire()
        if self._others is None:
            return
        # As a subreaper, this process still finds a command's children after the command has exited.
        has_descendants = set_subreaper(True)

        def living(others: set[int] = self._others) -> list[int]:
            # Parents come first. A shell whose child was ended before it would go on with its next line.
            found = without(descendants(), others) if has_descendants else []
            # Poll only now, so that a command that has just exited is reaped, and leaves no zombie behind.
            children = [child.pid for child in self._running if child.poll() is None]
            return [one.pid for one in found if one.state != b"Z"] or children

        for number in (signal.SIGTERM, signal.SIGKILL):
            for pid in living():
                kill(pid, number)
            Wait(_GRACE_S, pause_s_max=_POLL_S).until(lambda: not living())
        set_subreaper(False)

    def _run(self, command: Sequence[str], environ: Mapping[str, str]) -> int:
        with self._lock:
            if self._others is None:
                self._others = {one.pid for one in descendants()} if set_subreaper(False) else set()
            child = subprocess.Popen(command, env=environ, stdin=subprocess.DEVNULL)
            self._running.add(child)
        exit_code = child.wait()
        with self._lock:
            self._running.remove(child)
        return exit_code


class _TooLongError(Exception):
    """A key or a value fits into no variable. A command that ran without it would take it for empty."""


def _environ_for(event: Event, revision: Revision, *, has_value: bool) -> dict[str, str]:
    own = {
        "COORD_WATCH_REVISION": str(revision),
        TYPE_VARIABLE: quote(event.type.name),
        KEY_VARIABLE: quote(event.kv.key),
    }
    if has_value:
        own[_VALUE_VARIABLE] = quote(event.kv.value)
    for name, text in own.items():
        if len(os.fsencode(f"{name}={text}\0")) > _VARIABLE_BYTES_MAX:
            why = f"{name} of revision {revision} exceeds the {_VARIABLE_BYTES_MAX // KIB} KiB that a variable holds"
            cure = ": pass --no-value, and let the command read the value with 'coord get' if it needs it"
            raise _TooLongError(why + cure * (name == _VALUE_VARIABLE))
    return {name: text for name, text in os.environ.items() if name != _VALUE_VARIABLE} | own
