"""Decodes the escaped keys in log lines back to readable text, for reports."""

from __future__ import annotations

import codecs
import re
from typing import Final

from coord.text.printable import printable

_CUT: Final = re.compile(r"… \(\d+ bytes\)\Z")
_ESCAPE: Final = re.compile(rb"\\(?:x[0-9a-f]{2}|[\\'nrt])")


def key_of(logged: str) -> bytes:
    """Convert a key from its escaped form in the log back to bytes, which is the inverse of `show_key`.

    If the log line truncated the key, only its beginning is returned.
    """
    escaped = _CUT.sub("", logged).encode(errors="replace")
    return _ESCAPE.sub(lambda found: found[0].decode("unicode_escape").encode("latin-1"), escaped)


def readable(logged: str, *, is_beginning: bool = False) -> str:
    """Decode a logged key to readable text. Control characters and invalid UTF-8 stay escaped.

    Nodes compare and truncate keys bytewise, so a common prefix of several keys can end in the middle of a character.
    Such an incomplete last character is dropped if `is_beginning` is set, or if the key was truncated.
    """
    cut = _CUT.search(logged)
    decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace")
    text = decoder.decode(key_of(logged), final=not (is_beginning or cut))
    return printable(text) + (cut[0] if cut else "")
