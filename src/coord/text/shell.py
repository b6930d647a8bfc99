"""Quotes the commands that coord's messages advise, since people paste them into a shell, often as root."""

from __future__ import annotations

import os
import shlex


def for_shell(*words: object) -> str:
    """Return the words as a part of a command line, from which a shell reads exactly these words."""
    return " ".join(_quoted(os.fsdecode(word) if isinstance(word, bytes) else str(word)) for word in words)


def _quoted(word: str) -> str:
    if word.isprintable():
        return shlex.quote(word)
    # A message shows a line break as `\n`, and a shell reads such escapes only within $'…'. The quote is written as a
    # number too, because `\'` would end the word in an old shell that lacks $'…'.
    data = word.encode("utf-8", "surrogateescape")
    plain = (chr(byte) if 0x20 <= byte < 0x7F and byte not in b"'\\" else f"\\{byte:03o}" for byte in data)
    return f"$'{''.join(plain)}'"
