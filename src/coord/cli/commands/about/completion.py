"""`coord completion`: prints a script that enables tab completion in bash, zsh or fish."""

from __future__ import annotations

from typing import Final

import click

from coord.cli.command import COMPLETE_VARIABLE, Command
from coord.cli.flags import Parsed
from coord.cli.global_flags import Settings
from coord.cli.stdio import show
from coord.command_base.errors import bad_arguments

_SHELLS: Final = ("bash", "zsh", "fish")


def _completion(line: Parsed, settings: Settings) -> None:
    if len(line.words) != 1 or line.words[0] not in _SHELLS:
        raise bad_arguments(f"completion needs one argument, the name of a shell: {', '.join(_SHELLS)}")
    from click.shell_completion import get_completion_class

    root = click.get_current_context().find_root().command
    shell = get_completion_class(line.words[0])
    assert shell is not None
    show(shell(root, {}, "coord", COMPLETE_VARIABLE).source().encode() + b"\n")


completion = Command(
    "completion",
    _completion,
    usage="bash|zsh|fish",
    text="Print a completion script for bash, zsh or fish.",
    examples="""
    source <(coord completion bash)          # in ~/.bashrc, to have it always
    coord completion fish > ~/.config/fish/completions/coord.fish
    """,
)
