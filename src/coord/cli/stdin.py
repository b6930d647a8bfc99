"""Reads standard input. The input may be endless, so every function here limits how much it reads."""

from __future__ import annotations

import codecs
import io
import select
import sys
from typing import Final, cast

from attrs import define, field

from coord.command_base.errors import EXIT_INPUT, CommandError
from coord.files.text_file import UTF_16, encoding_of
from coord.limits import KIB, MIB

VALUE_BYTES_MAX: Final = 16 * MIB
"""The most bytes that are read as a value. This is more than any node accepts in a request."""
TEXT_BYTES_MAX: Final = 2 * VALUE_BYTES_MAX
"""The most bytes that are read as the text form of a request. It is larger than the limit for a value because a
hexadecimal escape takes four characters for one byte."""
LINE_BYTES_MAX: Final = 64 * KIB
"""The longest line that is read as a password or as the answer to a prompt."""
END_WAIT_S: Final = 2.0
"""How long to wait for more input or end of file on a pipe, so that a pipe that is left open does not hang the command.
It can be short because no network is involved."""
_CHUNK_BYTES: Final = 64 * KIB


def read_value() -> bytes:
    """Return all of standard input. Raises `CommandError` if it is larger than `VALUE_BYTES_MAX`."""
    value = sys.stdin.buffer.read(VALUE_BYTES_MAX + 1)
    if len(value) > VALUE_BYTES_MAX:
        raise _too_long("standard input", VALUE_BYTES_MAX)
    return value


def read_line(bytes_max: int = LINE_BYTES_MAX, *, reads_ahead: bool = True) -> bytes:
    """Return the next line of standard input, including its newline if it has one.

    Without `reads_ahead`, it is read byte by byte, so that the rest of the input is left for a command that coord runs.
    Raises `CommandError` if the line is too long, or has the byte order mark of UTF-16.
    """
    source = sys.stdin.buffer
    line = (source.raw if isinstance(source, io.BufferedReader) and not reads_ahead else source).readline(bytes_max + 1)
    if len(line) > bytes_max:
        raise _too_long("a line of standard input", bytes_max)
    return _as_utf_8(line)


def _as_utf_8(line: bytes) -> bytes:
    """Return a line without a byte order mark. Any line can have one, because files may have been joined."""
    if encoding_of(line) == UTF_16:
        hint = "save it as UTF-8; in PowerShell, with Set-Content -Encoding utf8"
        raise CommandError("standard input is encoded in UTF-16, but must be UTF-8", status=EXIT_INPUT, hint=hint)
    return line.removeprefix(codecs.BOM_UTF8)


@define
class Lines:
    """Reads standard input line by line, up to `TEXT_BYTES_MAX` in total.

    It keeps its own buffer, so that it can tell whether another read would block.
    """

    number: int = 0
    """The line number of the line that was read last, counted from 1."""
    _left: bytearray = field(factory=bytearray)
    _size_bytes: int = 0

    def next(self) -> bytes:
        """Return the next line including its newline. At end of file, return whatever is left, which may be empty."""
        searched = 0
        while (end := self._left.find(b"\n", searched)) < 0:
            searched = len(self._left)
            if not self._fill():
                end = searched
                break
        line = bytes(self._left[: end + 1])
        del self._left[: end + 1]
        self.number += 1
        return _as_utf_8(line)

    def has_more(self) -> bool | None:
        """Return whether more than blank lines follow. Return None if the input stays open and silent.

        A program may keep its pipe open until it has the result. On a terminal, only what was typed already counts.
        """
        is_terminal = sys.stdin.isatty()
        while not self._left.strip():
            self._left.clear()
            if not _is_ready(0 if is_terminal else END_WAIT_S):
                return False if is_terminal else None
            if not self._fill():
                return False
        return True

    def _fill(self) -> bool:
        chunk = cast(io.BufferedIOBase, sys.stdin.buffer).read1(_CHUNK_BYTES)
        self._left += chunk
        self._size_bytes += len(chunk)
        if self._size_bytes > TEXT_BYTES_MAX:
            raise _too_long("standard input", TEXT_BYTES_MAX)
        return bool(chunk)


def _is_ready(timeout_s: float) -> bool:
    try:
        return bool(select.select([sys.stdin.buffer], [], [], timeout_s)[0])
    except io.UnsupportedOperation:
        return True  # stdin is an in-memory stream without a file descriptor, so a read never blocks


def _too_long(what: str, bytes_max: int) -> CommandError:
    size = f"{bytes_max // MIB} MiB" if bytes_max >= MIB else f"{bytes_max // KIB} KiB"
    return CommandError(
        f"{what} is larger than the limit of {size}", status=EXIT_INPUT, hint="check what you pass to the command"
    )
