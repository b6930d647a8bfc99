"""The handler of `coord queue work`: runs a command for an item, under a guardian."""

from __future__ import annotations

import os
import tempfile
import threading
from collections.abc import Callable, Sequence
from subprocess import CalledProcessError
from typing import IO, Self

from coord.cli.guarded_command import environ_under
from coord.client.recipes.workers.queue.sync import BlockingItem
from coord.tools.errors import CommandError
from coord.tools.guardian.launcher import BackgroundCommand, CannotRun, CommandExit, cannot_run


class ItemCommand:
    """Runs a command in any number of threads. If it cannot be run, `stop` is called, and the block's end raises."""

    def __init__(self, command: Sequence[str], stop: Callable[[], object]) -> None:
        self._command = command
        self._stop = stop
        self._failure: CommandError | None = None
        self._running: dict[BlockingItem, threading.Event] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        # A supervisor leaves its threads behind. The next start of the worker must not meet their commands.
        for item, ended in self._running.copy().items():
            item.end("its worker stops")
            ended.wait()
        if self._failure is not None:
            raise self._failure

    def run(self, item: BlockingItem) -> None:
        """Run the command, and raise unless it has succeeded."""
        self._running[item] = threading.Event()
        try:
            ended = self._run(item)
        except (CannotRun, OSError) as error:
            # The fault is this host's. A worker that went on would use up the attempts of all items.
            self._failure = error if isinstance(error, CannotRun) else cannot_run(self._command, error.errno or 0)
            self._stop()
            item.hand_back()
            return
        finally:
            self._running.pop(item).set()
        if ended.was_terminated:
            item.check()
            raise ChildProcessError("it was terminated, because its lease was renewed too late")
        if ended.exit_code:
            raise CalledProcessError(ended.exit_code, self._command[0])

    def _run(self, item: BlockingItem) -> CommandExit:
        environ = environ_under(item) | {"COORD_QUEUE_ATTEMPT": str(item.attempt)}
        # With a pipe, a command would take half an item for the whole if this process is killed.
        with _unnamed_file() as stdin:
            stdin.write(item.value)
            stdin.seek(0)
            with BackgroundCommand(self._command, environ, item, item._contender.lease_deadline, stdin) as guarded:
                return guarded.wait()


def _unnamed_file() -> IO[bytes]:
    if hasattr(os, "memfd_create"):
        return os.fdopen(os.memfd_create("item"), "w+b")  # a container may have no directory to write to
    return tempfile.TemporaryFile()
