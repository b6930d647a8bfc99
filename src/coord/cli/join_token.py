"""Reads a join token from the arguments or standard input, even if a chat or mail program has line-wrapped it."""

from __future__ import annotations

import re
import sys
import termios
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import accumulate, islice
from typing import Final

from coord.cli.passwords import read_password
from coord.cli.stdio import show_message
from coord.command_base.errors import bad_arguments
from coord.protocol.access.invites import TOKEN_PREFIX, Token, parse_token

HINT: Final = "to get a join token, run 'coord invite' on a member"
_LINES_MAX: Final = 100
_TOKEN_CHARACTERS_MAX: Final = 4096
_MARKUP: Final = r"\\[nrt]|&#?\w+;|<w?br ?/?>|=[02][0ad]"
"""Matches line breaks and escapes as JSON, HTML and quoted-printable encode them. They contain letters and digits,
which would be mistaken for part of a pasted token unless they are removed first."""


def read_token(words: Sequence[str], prompt: str) -> Token | None:
    """Return the join token from the arguments `words`, or from standard input if they are empty or just `-`.

    Returns None if the input is blank. Raises `CommandError` if it is not blank and has no valid token.
    """
    if list(words) in ([], ["-"]):
        text = _ask(prompt) if sys.stdin.isatty() else _read_up_to_token(is_typed=False)
    else:
        text = " ".join(words)
        parts = [word for word in words if re.search("[A-Za-z0-9]", word)]
        # S42: if the token is complete without the first or the last word, that word is an extra argument. Reject it,
        # because it may be an address whose `--address` flag was forgotten.
        if find_token(" ".join(parts[1:])) or find_token(" ".join(parts[:-1])):
            raise bad_arguments(
                "coord join accepts only one argument, the join token", "to specify this host's address, use --address"
            )
    token = find_token(text)
    if token is None and text.strip():
        hint = f"copy the token again; if it has line breaks, run 'coord join -' and paste it there; {HINT}"
        raise bad_arguments("the join token is not valid: it is incomplete or was altered", hint)
    return token


def find_token(text: str) -> Token | None:
    """Return the first valid join token in `text`, or None.

    Everything but letters and digits is ignored, and the token's checksum determines where it ends.
    """
    pieces = re.findall("[a-z0-9]+", re.sub(_MARKUP, " ", text.lower()))
    joined = "".join(pieces)
    ends = list(accumulate(map(len, pieces)))
    for found in re.finditer(f"(?=({TOKEN_PREFIX}[a-z2-7]{{64,{_TOKEN_CHARACTERS_MAX}}}))", joined):
        start, limit = found.span(1)
        for end in ends:
            if start < end <= limit and (token := parse_token(joined[start:end])):
                return token
    return None


def _read_up_to_token(*, is_typed: bool) -> str:
    """Read standard input until it contains a whole token, without waiting for end of file, which may never come.

    Other lines may come first: through `ssh -t`, the messages of `coord invite` are mixed into its output.
    """
    text = ""
    for line in islice(iter(read_password, None), _LINES_MAX):
        text += f"{line}\n"
        if find_token(text) or (is_typed and not line):
            break
        if is_typed and text.count("\n") == 1:
            show_message("The token is not complete yet. Paste the rest, or enter an empty line to stop.")
    return text


def _ask(prompt: str) -> str:
    with _without_echo():
        show_message(prompt)
        return _read_up_to_token(is_typed=True)


@contextmanager
def _without_echo() -> Iterator[None]:
    """Turn off the terminal's echo. `getpass` is not used because it drops all but the first line of a paste."""
    before = termios.tcgetattr(sys.stdin)
    termios.tcsetattr(sys.stdin, termios.TCSADRAIN, [*before[:3], before[3] & ~termios.ECHO, *before[4:]])
    try:
        yield
    finally:
        # TCSAFLUSH discards unread input, so that the rest of a pasted token does not reach the shell.
        termios.tcsetattr(sys.stdin, termios.TCSAFLUSH, before)
