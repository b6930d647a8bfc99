"""Go's quoting rules, which etcdctl's output and the input of `txn` follow.

Keys and values are bytes. `quote` puts them between double quotes with escapes (Go's `%q`), and `unquote` reads that
back. Arguments of a command line are text with invalid bytes as surrogates; `os.fsencode` makes them bytes again.
"""

from __future__ import annotations

import os
import re
from typing import Final

from coord.text.printable import printable

_UNESCAPES: Final = {letter: char.encode() for letter, char in zip('abfnrtv\\"', '\a\b\f\n\r\t\v\\"', strict=True)}
_PLAIN: Final = re.compile(r'[^"\\]+')
_ESCAPE: Final = re.compile(
    r"\\(?:(?P<simple>[abfnrtv\\\"])|x(?P<byte>[0-9a-fA-F]{2})|(?P<octal>[0-7]{3})"
    r"|u(?P<u4>[0-9a-fA-F]{4})|U(?P<u8>[0-9a-fA-F]{8}))"
)


def quote(data: bytes | str, around: str = '"') -> str:
    """Return `data` between double quotes, with unprintable characters escaped."""
    text = (data if isinstance(data, bytes) else os.fsencode(data)).decode("utf-8", "surrogateescape")
    return around + printable(text.replace("\\", "\\\\").replace(around, "\\" + around)) + around


def quote_char(char: str) -> str:
    """Return one character between single quotes."""
    return quote(char, "'")


def unquote(text: str) -> bytes:
    """Return what `text`, in double quotes or backquotes, stands for; raises `ValueError` if it is malformed."""
    inner = text[1:-1]
    if len(text) < 2 or text[0] != text[-1] or text[0] not in '"`' or "\n" in inner:
        raise ValueError("invalid syntax")
    if text[0] == "`":
        if "`" in inner:
            raise ValueError("invalid syntax")
        return os.fsencode(inner)
    out = bytearray()
    position = 0
    while position < len(inner):
        match = _PLAIN.match(inner, position) or _ESCAPE.match(inner, position)
        if match is None:
            raise ValueError("invalid syntax")
        out += os.fsencode(match[0]) if match.re is _PLAIN else _unescaped(match)
        position = match.end()
    return bytes(out)


def _unescaped(match: re.Match[str]) -> bytes:
    if match["simple"]:
        return _UNESCAPES[match["simple"]]
    if match["byte"] or match["octal"]:
        number = int(match["byte"], 16) if match["byte"] else int(match["octal"], 8)
        if number > 0xFF:
            raise ValueError("invalid syntax")
        return bytes((number,))
    number = int(match["u4"] or match["u8"], 16)
    if number > 0x10FFFF or 0xD800 <= number <= 0xDFFF:
        raise ValueError("invalid syntax")
    return chr(number).encode()
