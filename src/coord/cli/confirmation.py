"""Asks before a command does what cannot be undone."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Final

from coord.cli.flags import Parsed
from coord.cli.stdin import read_line
from coord.cli.stdio import show_message
from coord.tools.errors import CommandError

_NOT_CONFIRMED: Final = "nothing was changed"


def check_can_confirm(line: Parsed) -> None:
    """Raise `CommandError` if `--yes` is missing, and nobody is at a terminal to be asked."""
    if not line.on("yes") and not sys.stdin.isatty():
        raise CommandError(_NOT_CONFIRMED, hint="add --yes to go on")


def confirm(line: Parsed, question: str, *, details: Iterable[str] = (), takes_pipe: bool = False) -> None:
    """Return if the command has `--yes`, or if the user answers yes. Raise `CommandError` otherwise.

    `details` are shown only before a question. Only a command that `takes_pipe` reads its answer from a pipe or a file:
    that input is mostly meant for something else, such as the loop of a script.
    """
    if line.on("yes"):
        return
    if not takes_pipe:
        check_can_confirm(line)
    sys.stdout.flush()
    for text in details:
        show_message(text)
    print(f"{question} [y/N]", end=" " if sys.stdin.isatty() else "\n", file=sys.stderr, flush=True)
    if read_line().strip().lower() not in (b"y", b"yes"):
        raise CommandError(_NOT_CONFIRMED, hint="answer y, or add --yes to go on")
