"""Runs the user's command for each item of `coord queue work`, and terminates it if the item is lost."""

from __future__ import annotations

import os
import re
import signal
import tempfile
import threading
from collections.abc import Callable, Sequence
from subprocess import CalledProcessError
from typing import IO, Final, Self, cast

from coord.cli.guarded_command import default_fence_of, environ_under
from coord.cli.guardian.launcher import BackgroundCommand, CannotRun, CommandExit, GuardianFailed, cannot_run
from coord.cli.guardian.process import TAIL_BYTES
from coord.client.log import LOG
from coord.client.recipes.queue.item import BlockingItem
from coord.client.recipes.work import HeldWork
from coord.command_base.errors import CommandError
from coord.system.linux_calls import memory_file

_ESCAPE_SEQUENCE: Final = re.compile(r"\x1b(\[[0-?]*[ -/]*[@-~]|[\]PX^_][^\a\x1b\n]*\a?|[ -/]*[0-~])")
"""Matches terminal escape sequences (ECMA-48): colours and cursor movements, string sequences such as window titles and
links, and the remaining short escapes."""


class ItemCommand:
    """Runs the user's command for queue items. `run` may be called from several threads at once.

    If the command or its guardian cannot be started, the callback `stop` is called, and the error is raised when the
    `with` block ends.
    """

    def __init__(self, command: Sequence[str], stop: Callable[[], object]) -> None:
        self._command = command
        self._stop = stop
        self._failure: CommandError | None = None
        self._running: dict[BlockingItem, threading.Event] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        # The worker's supervisor does not wait for its handler threads, so commands may still be running. End them and
        # wait for them here, so that they do not overlap with the commands of a restarted worker.
        for item, ended in self._running.copy().items():
            item._held.end("its worker stops")
            ended.wait()
        if self._failure is not None:
            raise self._failure

    def run(self, item: BlockingItem) -> None:
        """Run the command for `item`, and raise if it fails. If it cannot be started, hand the item back and stop."""
        self._running[item] = threading.Event()
        try:
            ended = self._run(item)
        except (CannotRun, OSError) as error:
            # The command cannot be started on this host, which is not the item's fault. Stop the worker and hand the
            # item back, or the worker would fail every item in turn and use up their attempts.
            self._failure = error if isinstance(error, CannotRun) else cannot_run(self._command, error.errno or 0)
            self._stop()
            item.hand_back()
            return
        finally:
            self._running.pop(item).set()
        if ended.was_terminated and not _held(item).has_finished:
            item.check()
            raise ChildProcessError("the command was terminated, because the worker's lease was not renewed in time")
        if ended.stop_signal:
            # Whatever the exit status, the signal may have interrupted the work, which is not the item's fault.
            LOG.warning(
                "the work on %s was interrupted by %s, so the item is returned to the queue and this does not count as "
                "an attempt",
                item.name,
                signal.Signals(ended.stop_signal).name,
            )
            item.hand_back()
        elif ended.exit_code:
            raise CalledProcessError(ended.exit_code, self._command[0])

    def _run(self, item: BlockingItem) -> CommandExit:
        environ = environ_under(item, default_fence_of(item)) | {"COORD_QUEUE_ATTEMPT": str(item.attempt)}
        # The item's value is passed in a file and not through a pipe. If this process were killed while writing to a
        # pipe, the command would see end of file and mistake half the value for all of it.
        with _unnamed_file() as stdin, _ErrorTail() as tail:
            stdin.write(item.value)
            stdin.seek(0)
            item._consumer.error_output = tail.text
            deadline = item._held.contender.lease_deadline
            try:
                with BackgroundCommand(
                    self._command, environ, item, deadline, stdin, tail.file.fileno(), awaits_leftovers=True
                ) as guarded:
                    return guarded.wait(lambda: _note_failure(item))
            except GuardianFailed as error:
                if not error.stop_signal:
                    raise
                # Stopping a whole service often hits a guardian that is just starting. That is no fault of this host.
                return CommandExit(-error.stop_signal, was_terminated=False, stop_signal=error.stop_signal)


def _held(item: BlockingItem) -> HeldWork:
    return cast("HeldWork", item._held.inner)


def _note_failure(item: BlockingItem) -> None:
    """Stop the item's time limit as soon as its command has failed.

    Processes that the command left behind may take a while to end. If the limit expired during that time, it would
    replace the command's own failure in the item's record.
    """
    if not _held(item).is_over:
        _held(item).mark_finished()


class _ErrorTail:
    """Holds the last bytes that a command wrote to stderr, to explain why its item failed.

    The client's thread reads them, either when the item's time limit expires or after the `with` block has ended.
    """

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
        """Return the captured error output as one line of plain text, without terminal escapes."""
        with self._closing:
            text = _ESCAPE_SEQUENCE.sub("", self._read().decode(errors="replace"))
        return " ".join("".join(one if one.isprintable() else " " for one in text).split())

    def _read(self) -> bytes:
        return self._last if self.file.closed else os.pread(self.file.fileno(), TAIL_BYTES, 0)


def _unnamed_file() -> IO[bytes]:
    if (descriptor := memory_file("item")) is not None:
        return os.fdopen(descriptor, "w+b")  # in memory, since a container may be read-only
    return tempfile.TemporaryFile()
