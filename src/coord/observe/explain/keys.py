"""Turns the keys of log lines back into what their owners wrote, for sentences and for the commands in advice."""

from __future__ import annotations

import codecs
import re
from typing import Final

from coord.helpers.printable import printable

_CUT: Final = re.compile(r"… \(\d+ bytes\)\Z")
_ESCAPE: Final = re.compile(rb"\\(?:x[0-9a-f]{2}|[\\'nrt])")
_PLAIN_WORD: Final = re.compile(r"[A-Za-z0-9_./:@\x80-\U0010ffff-]+")
"""No shell gives a meaning to these characters, or to any beyond ASCII."""
_UNQUOTABLE: Final = re.compile(r"""["'$`\\!]|\A-""")
"""Double quotes do not protect these characters, and a command takes a word that begins with a dash for a flag."""


def key_of(logged: str) -> bytes:
    """Undo `show_key`. Of a key that the line has cut, this returns the beginning."""
    escaped = _CUT.sub("", logged).encode(errors="replace")
    return _ESCAPE.sub(lambda found: found[0].decode("unicode_escape").encode("latin-1"), escaped)


def readable(logged: str, *, is_beginning: bool = False) -> str:
    """Return a key of a line as text. Control characters, and bytes that are no UTF-8, stay escaped.

    Nodes compare and cut keys by bytes, so the common beginning of some keys can end inside a character. With
    `is_beginning`, and for a key that was cut, the part of that last character is left out.
    """
    cut = _CUT.search(logged)
    decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace")
    text = decoder.decode(key_of(logged), final=not (is_beginning or cut))
    return printable(text) + (cut[0] if cut else "")


def shell_word(name: str, placeholder: str) -> str:
    """Return a readable name as one word of a command, or else the `placeholder`, which the reader has to fill in.

    Advice puts a whole command between single quotes. Single quotes around the name would end those, so a reader who
    copied all of it would give the name to the shell unquoted. That is why only double quotes are used. A name with
    an escape, or one that was cut, is not the real name, and a command with it would change other keys.
    """
    if not name or not name.isprintable() or "…" in name or _UNQUOTABLE.search(name):
        return placeholder
    return name if _PLAIN_WORD.fullmatch(name) else f'"{name}"'
