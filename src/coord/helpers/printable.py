"""Keeps text from outside on its line: in reports, errors and the log.

A key, a name or a file's name can hold a line break or an escape sequence. Printed as it is, it would forge a line of a
report, or control the reader's terminal.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from unicodedata import east_asian_width

_ESCAPES: Final = {"\a": "\\a", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t", "\v": "\\v"}


class Lines(str):
    """A text whose line breaks are coord's own: see `join_lines`."""

    __slots__ = ()

    def __str__(self) -> str:
        # So the text of an exception keeps this class.
        return self


def printable(text: str) -> str:
    """Return `text` with Go's escapes for all that is not printable. A surrogate stands for an invalid byte."""
    return text if text.isprintable() else "".join(map(_escaped, text))


def width_of(text: str) -> int:
    """Return how many columns of a terminal the text takes."""
    return sum(2 if east_asian_width(char) in "WF" else 1 for char in text)


def pad(text: str, width: int, *, is_right: bool = False) -> str:
    """Return `text` with the spaces that fill `width` columns of a terminal."""
    gap = " " * (width - width_of(text))
    return gap + text if is_right else text + gap


def join_lines(lines: Iterable[str]) -> Lines:
    """Return the text of an error with several lines. Any other line break in an error is shown as an escape."""
    return Lines("\n".join(map(printable, lines)))


def _escaped(char: str) -> str:
    if char.isprintable():
        return char
    number = ord(char)
    if number < 0x80 or 0xDC80 <= number <= 0xDCFF:
        return _ESCAPES.get(char) or f"\\x{number & 0xFF:02x}"
    return f"\\u{number:04x}" if number < 0x10000 else f"\\U{number:08x}"
