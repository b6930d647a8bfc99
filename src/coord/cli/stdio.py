"""Writes to stdout and stderr, and copes with standard streams that are closed, full or unread.

A closed standard stream is dangerous: the next file that is opened, such as a log or a data file, would get its
descriptor, and the command's output would be written into that file. So all three are opened before anything else.
"""

from __future__ import annotations

import io
import os
import select
import signal
import stat
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Final, Protocol
lazy from traceback import format_exception

from coord.cli.terminal import Tone, toned
from coord.command_base.errors import EXIT_INPUT, CommandError
from coord.text.printable import printable
from coord.text.redaction import redact

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

MESSAGE_WAIT_S: Final = 2.0
"""How long a write to stderr may block when nobody is reading it. After that, the message is dropped."""
_LABEL_TONES: Final[dict[str, Tone]] = {"Error": "bad", "Warning": "warning"}
_CHUNK_BYTES: Final = 4096
"""A pipe that polls as writable takes this much at once (PIPE_BUF)."""


class StatusLine(Protocol):
    """A line at the bottom of the terminal, which has to give way to what a command writes or reads there."""

    def write(self, number: int, data: memoryview) -> int:
        """Do `os.write`, after making room for the data."""

    def asking(self) -> AbstractContextManager[None]:
        """Stay away during the block."""


status_line: StatusLine | None = None
"""The line of progress, while a command shows one."""


def prepare_stdio() -> None:
    """Open closed standard streams, and turn their errors into `CommandError`. Call this first."""
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            # `os.open` returns the lowest free descriptor, which is the closed `number`. It is opened write-only so
            # that reading a closed stdin fails: a missing value must not be mistaken for an empty one.
            os.set_inheritable(os.open(os.devnull, os.O_WRONLY), True)
    sys.stdin = io.TextIOWrapper(io.BufferedReader(_Input(0)))
    sys.stdout = io.TextIOWrapper(io.BufferedWriter(_Output(1)), line_buffering=os.isatty(1))
    sys.stderr = io.TextIOWrapper(io.BufferedWriter(_Messages(2)), errors="backslashreplace", line_buffering=True)
    sys.excepthook = _show_traceback


def _show_traceback(_: object, error: BaseException, __: object) -> None:
    """Print a traceback with secrets redacted, because errors from the OS and from libraries quote their arguments."""
    sys.stderr.writelines(map(redact, format_exception(error)))


def show(data: bytes) -> None:
    """Write `data` to stdout and flush it."""
    out = sys.stdout.buffer
    left = memoryview(data)
    while left:
        # With unbuffered output, `out` is the raw file, whose `write` may accept only part of the data.
        left = left[out.write(left) :]
    out.flush()


def show_message(text: str) -> None:
    """Write `text` to stderr as a single line, with secrets redacted and unprintable characters escaped."""
    label, colon, rest = printable(redact(text)).partition(":")
    if colon and label in _LABEL_TONES:
        label, colon = toned(label + colon, _LABEL_TONES[label], sys.stderr), ""
    print(label + colon + rest, file=sys.stderr, flush=True)


def asking() -> AbstractContextManager[None]:
    """Keep the line of progress away while the block reads a line from the terminal."""
    return status_line.asking() if status_line else nullcontext()


def report_ignored(texts: Iterable[str]) -> None:
    """Print a warning to stderr for each part of the user's input that has no effect (S42)."""
    for text in texts:
        show_message(f"Warning: {text}")


def discard(number: int) -> None:
    """Redirect a broken standard stream to /dev/null, so that the interpreter's final flush at exit does not fail."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, number)
    os.close(nowhere)


def exit_when_reader_closes(clean_up: Callable[[], None] = lambda: None) -> None:
    """Exit once nobody reads stdout any more, as in `coord watch a | head -1`.

    For commands that may write nothing for a long time. Only `clean_up` runs before the exit, in another thread.
    """
    try:
        mode = os.fstat(1).st_mode
    except OSError:
        return
    if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode):
        threading.Thread(target=_wait_for_end_of_reader, args=(clean_up,), daemon=True).start()


def _wait_for_end_of_reader(clean_up: Callable[[], None]) -> None:
    poll = select.poll()
    # Poll stdout with an empty event mask. POLLHUP and POLLERR are always reported, so the poll returns only when the
    # reader has gone.
    poll.register(1, 0)
    poll.poll()
    clean_up()
    os._exit(128 + signal.SIGPIPE)


class _StandardFile(io.RawIOBase):
    """A raw standard stream that waits when it would block, in case another process has made it non-blocking."""

    def __init__(self, number: int) -> None:
        self._number = number

    def fileno(self) -> int:
        return self._number

    def isatty(self) -> bool:
        return os.isatty(self._number)

    def _wait(self, event: int, timeout_s: float | None = None) -> bool:
        poll = select.poll()
        poll.register(self._number, event)
        return bool(poll.poll(None if timeout_s is None else timeout_s * 1000))

    def _write(self, data: memoryview) -> int:
        return status_line.write(self._number, data) if status_line else os.write(self._number, data)

    def _when_ready(self, event: int, transfer: Callable[[], int]) -> int:
        while True:
            try:
                return transfer()
            except BlockingIOError:
                self._wait(event)


class _Input(_StandardFile):
    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        try:
            with asking() if self.isatty() else nullcontext():
                return self._when_ready(select.POLLIN, lambda: os.readv(self._number, [buffer]))
        except OSError as error:
            text = f"cannot read standard input: {(error.strerror or str(error)).lower()}"
            raise CommandError(text, status=EXIT_INPUT) from error


class _Output(_StandardFile):
    def writable(self) -> bool:
        return True

    def write(self, data: ReadableBuffer, /) -> int:
        try:
            return self._when_ready(select.POLLOUT, lambda: self._write(memoryview(data)))
        except BrokenPipeError:
            raise
        except OSError as error:
            discard(self._number)
            text = f"cannot write the result to standard output: {(error.strerror or str(error)).lower()}"
            raise CommandError(text) from error


class _Messages(_StandardFile):
    """Standard error. A message that cannot be written is dropped."""

    def writable(self) -> bool:
        return True

    def write(self, data: ReadableBuffer, /) -> int:
        left = memoryview(data).cast("B")
        size = len(left)
        try:
            while left and self._wait(select.POLLOUT, MESSAGE_WAIT_S):
                left = left[self._write(left[:_CHUNK_BYTES]) :]
        except OSError:
            return size
        return size
