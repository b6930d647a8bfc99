"""Decodes the escaped keys in log lines back to readable text, for reports and for suggested commands."""

from __future__ import annotations

import codecs
import re
from typing import Final

from coord.helpers.printable import printable

_CUT: Final = re.compile(r"… \(\d+ bytes\)\Z")
_ESCAPE: Final = re.compile(rb"\\(?:x[0-9a-f]{2}|[\\'nrt])")
_PLAIN_WORD: Final = re.compile(r"[A-Za-z0-9_./:@\x80-\U0010ffff-]+")
"""Matches a word that needs no shell quoting. No shell treats these characters, or any non-ASCII ones, as special."""
_UNQUOTABLE: Final = re.compile(r"""["'$`\\!]|\A-""")
"""Matches names that double quotes cannot make safe: those with a quote, `$`, a backtick, a backslash or `!`, and those
that start with a dash, which a command would take for a flag."""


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


def shell_word(name: str, placeholder: str) -> str:
    """Quote `name` as one shell word for a suggested command, or return `placeholder` if that is unsafe.

    The user then has to replace the placeholder. Only double quotes are used, because advice wraps the whole command in
    single quotes. Inner single quotes would close those, and a user who copied all of it would pass the name to the
    shell unquoted. A name that contains an escape or was truncated is not the real name, so a command with it would
    change the wrong keys.
    """
    if not name or not name.isprintable() or "…" in name or _UNQUOTABLE.search(name):
        return placeholder
    return name if _PLAIN_WORD.fullmatch(name) else f'"{name}"'
