"""Tells the encoding of a text file, and reads a configuration file, whatever line ends its editor used."""

from __future__ import annotations

import codecs
import re
from contextlib import suppress
from typing import Any, Final
lazy import tomllib

UTF_16: Final = "utf-16"

_LINE_DOTS_MAX: Final = 100
_STRINGS_AND_COMMENTS: Final = re.compile(
    r"""(?s)"{3}(?:\\.|[^\\])*?(?:"{3,5}|\\?\Z)|'{3}.*?'{3,5}|"(?:[^"\\\n]|\\.)*+"?|'[^'\n]*+'?|#[^\n]*+"""
)
"""Each character can match in only one way, and an unclosed string matches too. Otherwise the time would double with
each backslash in such a string."""


def encoding_of(head: bytes) -> str:
    """Return the codec for a file that begins with `head`. The codec drops the byte order mark.

    Only that mark counts. Windows PowerShell's `>` writes UTF-16 with it. `json.detect_encoding` would also guess from
    zero bytes, with which a log begins if it was truncated while a node wrote to it.
    """
    return UTF_16 if head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig"


def decode_text(data: bytes, *, keeps_crlf: bool = False) -> str:
    """Decode a file as UTF-8, or in the encoding that its byte order mark indicates, and normalize line endings.

    `keeps_crlf` is for text that will be written back. Raises `ValueError`, with advice for the user, if the file
    cannot be decoded.
    """
    try:
        text = data.decode(encoding_of(data))
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not valid UTF-8; save the file as UTF-8") from None
    if "\0" in text:
        raise ValueError(
            "the file contains NUL bytes, so it may be UTF-16 without a byte order mark; save the file as UTF-8"
        )
    # Old editors end lines with a bare carriage return, which TOML does not accept.
    return re.sub(r"\r(?!\n)", "\n", text) if keeps_crlf else text.replace("\r\n", "\n").replace("\r", "\n")


def parse_toml(text: str) -> dict[str, Any]:
    """Parse the TOML of a settings, profile or users file. Raises `ValueError`, which never quotes a value."""
    # Guard against deeply nested input: `tomllib` recurses into lists and tables, and needs memory that is quadratic in
    # the number of parts of a dotted key.
    if all(line.count(".") <= _LINE_DOTS_MAX for line in _STRINGS_AND_COMMENTS.sub("", text).split("\n")):
        try:
            with suppress(RecursionError):
                return tomllib.loads(text)
        except ValueError as error:
            raise ValueError(f"the file is not valid TOML: {error}{_character_at(error)}") from None
    raise ValueError(
        "the file has too many nested lists, tables or dotted names: put each setting on a line of its own"
    )


def _character_at(error: ValueError) -> str:
    """Show the character at which parsing has stopped, unless it is plain ASCII, which may be part of a password."""
    found = error.doc[error.pos : error.pos + 1] if isinstance(error, tomllib.TOMLDecodeError) else ""
    is_plain = found.isascii() and (found.isprintable() or found == "\n")
    return "" if is_plain else f", at the character {found!a}"
