"""Reads passwords from a terminal, standard input, flags and variables, and keeps them out of error messages."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from getpass import getpass

from coord.cli.stdin import read_line
from coord.cli.stdio import asking
from coord.command_base.errors import bad_arguments
from coord.text.printable import printable
from coord.text.quoting import quote
from coord.text.redaction import HIDDEN, hide_login


def clean_password(text: str) -> str:
    """Return a password without the byte order mark and the line end of the file that it came from. Spaces stay."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise bad_arguments(
            "the password is not valid UTF-8", "if it comes from a file, save that file as UTF-8, not UTF-16"
        ) from None
    return text.removeprefix("\ufeff").rstrip("\r\n")


def read_password() -> str | None:
    """Return the next line of standard input as a password, or None at its end."""
    line = read_line(reads_ahead=False)
    return clean_password(line.decode("utf-8", "surrogateescape")) if line else None


def ask_password(prompt: str, hint: str) -> str:
    """Ask on the terminal. Without one, read a line of standard input. `hint` says how else to give the password."""
    if not _has_terminal():
        if (password := read_password()) is None:
            raise bad_arguments(
                "cannot read the password: there is no terminal to prompt on, and standard input is empty", hint
            )
        return password
    try:
        with asking():
            return clean_password(getpass(printable(prompt)))
    except EOFError:
        raise bad_arguments("no password was typed", hint) from None
    except UnicodeDecodeError:
        raise bad_arguments(
            "the password contains bytes that are not valid in this terminal's encoding", hint
        ) from None


def without_passwords(message: str, arguments: Sequence[str], environ: Mapping[str, str], *, is_usage: bool) -> str:
    """Mask any password from the command line `arguments` that the error `message` quotes.

    `is_usage` means that the error is about wrong arguments. Only then is every argument of the form `NAME:PASSWORD`
    masked. In other errors such a word is more likely a key or a lock name, so it is masked only if NAME is `root`.
    """
    for password in _stray_passwords(arguments, environ):
        message = message.replace(quote(password), quote(HIDDEN))
    for word in arguments:
        if is_usage or re.match(r"(?:--[a-z-]+=)?root:", word):
            message = hide_login(message, word)
    return message


def _stray_passwords(arguments: Sequence[str], environ: Mapping[str, str]) -> list[str]:
    """Return `COORD_PASSWORD`, and the words of the command line that are probably passwords or other secrets.

    After a typo, a command may parse such a word as an ordinary argument and quote it in an error. An example is the
    word after a password flag, as in `--password= WORD`. If no password is found, the word after `--user NAME` is
    assumed to be one.
    """
    found = [environ.get("COORD_PASSWORD", "")]
    after_user = []
    for word, second, third in zip(arguments, [*arguments[1:], ""], [*arguments[2:], "", ""], strict=False):
        if flag := re.fullmatch(r"(?s)[a-z-]*password(?:=(.*))?", word):
            found.append(flag[1] or second)
        elif re.match(r"(?i)[a-z_]*(?:secret|token)=", word):
            found.append(word)
        elif flag := re.fullmatch(r"(?s)--[a-z-]*user(?:=(.*))?", word):
            found.append((flag[1] or second).partition(":")[2])
            after_user.append(second if flag[1] else third)
    return list(filter(None, found)) or list(filter(None, after_user))


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError:
        return os.isatty(0)
    return True
