"""Escapes untrusted text, so that it stays on one line in reports, errors and the log.

A key, a name or a file name can contain a line break or an escape sequence. Printed unescaped, it could forge a line of
a report, or control the reader's terminal.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from unicodedata import east_asian_width

_ESCAPES: Final = {"\a": "\\a", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t", "\v": "\\v"}


class Lines(str):
    """A string whose line breaks were put there by coord itself, and so are not escaped. `join_lines` creates it."""

    __slots__ = ()

    def __str__(self) -> str:
        # Return the object itself, so that `str(error)` is still a `Lines` when an exception's message is one.
        return self


def printable(text: str) -> str:
    """Return `text` with unprintable characters escaped as in Go.

    A surrogate from `surrogateescape` is shown as the invalid byte that it stands for.
    """
    return text if text.isprintable() else "".join(map(_escaped, text))


def width_of(text: str) -> int:
    """Return how many columns of a terminal the text takes."""
    return sum(2 if east_asian_width(char) in "WF" else 1 for char in text)


def pad(text: str, width: int, *, is_right: bool = False) -> str:
    """Pad `text` with spaces to `width` terminal columns. With `is_right`, the text is right-aligned."""
    gap = " " * (width - width_of(text))
    return gap + text if is_right else text + gap


def join_lines(lines: Iterable[str]) -> Lines:
    """Join `lines` into a multi-line error message. Line breaks within the individual lines are escaped."""
    return Lines("\n".join(map(printable, lines)))


def _escaped(char: str) -> str:
    if char.isprintable():
        return char
    number = ord(char)
    if number < 0x80 or 0xDC80 <= number <= 0xDCFF:
        return _ESCAPES.get(char) or f"\\x{number & 0xFF:02x}"
    return f"\\u{number:04x}" if number < 0x10000 else f"\\U{number:08x}"
