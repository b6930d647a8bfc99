"""Asks the user for confirmation before a command does something that cannot be undone."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Final

from coord.cli.flags import Parsed
from coord.cli.stdin import read_line
from coord.cli.stdio import show_message
from coord.command_base.errors import CommandError

_NOT_CONFIRMED: Final = "nothing was changed"


def check_can_confirm(line: Parsed) -> None:
    """Raise `CommandError` if `--yes` is missing, and nobody is at a terminal to be asked."""
    if not line.on("yes") and not sys.stdin.isatty():
        raise CommandError(
            _NOT_CONFIRMED,
            hint="this command needs confirmation, but standard input is not a terminal: add --yes to continue",
        )


def confirm(line: Parsed, question: str, *, details: Iterable[str] = ()) -> None:
    """Return if the command has `--yes`, or if the user answers yes. Raise `CommandError` otherwise.

    The lines in `details` are printed only if the question is actually asked. The answer is never read from a pipe or a
    file, because redirected input is usually meant for something else, such as a `while read` loop in the calling
    script.
    """
    if line.on("yes"):
        return
    check_can_confirm(line)
    sys.stdout.flush()
    for text in details:
        show_message(text)
    print(f"{question} [y/N]", end=" ", file=sys.stderr, flush=True)
    if read_line().strip().lower() not in (b"y", b"yes"):
        raise CommandError(_NOT_CONFIRMED, hint="to confirm, answer y or add --yes")
