"""The handler of `coord queue work`: runs a command for an item, under a guardian."""

from __future__ import annotations

import os
import re
import tempfile
import threading
from collections.abc import Callable, Sequence
from subprocess import CalledProcessError
from typing import IO, Final, Self, cast

from coord.cli.guarded_command import environ_under
from coord.client.recipes.workers.queue.aio import Item
from coord.client.recipes.workers.queue.sync import BlockingItem
from coord.tools.errors import CommandError
from coord.tools.guardian.launcher import BackgroundCommand, CannotRun, CommandExit, cannot_run
from coord.tools.guardian.process import TAIL_BYTES

_ESCAPE_SEQUENCE: Final = re.compile(r"\x1b(\[[0-?]*[ -/]*[@-~]|[\]PX^_][^\a\x1b\n]*\a?|[ -/]*[0-~])")
"""Colours and movements, strings such as titles and links, and the short ones (ECMA-48)."""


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
        if ended.was_terminated and not _held(item)._has_finished:
            item.check()
            raise ChildProcessError("it was terminated, because its lease was renewed too late")
        if ended.exit_code:
            raise CalledProcessError(ended.exit_code, self._command[0])

    def _run(self, item: BlockingItem) -> CommandExit:
        environ = environ_under(item) | {"COORD_QUEUE_ATTEMPT": str(item.attempt)}
        # With a pipe, a command would take half an item for the whole if this process is killed.
        with _unnamed_file() as stdin, _ErrorTail() as tail:
            stdin.write(item.value)
            stdin.seek(0)
            item._consumer.error_output = tail.text
            deadline = item._contender.lease_deadline
            with BackgroundCommand(self._command, environ, item, deadline, stdin, tail.file.fileno()) as guarded:
                return guarded.wait(lambda exit_code: _note_exit(item, exit_code))


def _held(item: BlockingItem) -> Item:
    return cast("Item", item._inner)


def _note_exit(item: BlockingItem, exit_code: int) -> None:
    """Fix the result, so that neither the time limit nor a stop repeats the item for what its command has left."""
    if not _held(item).is_lost:
        _held(item)._mark_finished()
        if exit_code == 0:
            item._consumer.note_outcome(None)


class _ErrorTail:
    """The end of a command's error output. The client's thread reads it, at the time limit or after the block."""

    def __init__(self) -> None:
        self.file = _unnamed_file()
        self._last = b""
        self._closing = threading.Lock()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._closing, self.file:
            self._last = self._read()

    def text(self) -> str:
        """Return it as one line of plain text."""
        with self._closing:
            text = _ESCAPE_SEQUENCE.sub("", self._read().decode(errors="replace"))
        return " ".join("".join(one if one.isprintable() else " " for one in text).split())

    def _read(self) -> bytes:
        return self._last if self.file.closed else os.pread(self.file.fileno(), TAIL_BYTES, 0)


def _unnamed_file() -> IO[bytes]:
    if hasattr(os, "memfd_create"):
        return os.fdopen(os.memfd_create("item"), "w+b")  # a container may have no directory to write to
    return tempfile.TemporaryFile()
