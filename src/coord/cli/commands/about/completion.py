"""`coord completion`: prints a script that enables tab completion in bash, zsh or fish."""

from __future__ import annotations

from coord.cli.command import Command
from coord.cli.completion.scripts import SCRIPTS
from coord.cli.flags import Parsed
from coord.cli.global_flags import Settings
from coord.cli.stdio import show
from coord.command_base.errors import bad_arguments


def _completion(line: Parsed, settings: Settings) -> None:
    if len(line.words) != 1 or line.words[0] not in SCRIPTS:
        raise bad_arguments(f"completion needs one argument, the name of a shell: {', '.join(SCRIPTS)}")
    show(SCRIPTS[line.words[0]].encode())


completion = Command(
    "completion",
    _completion,
    usage="bash|zsh|fish",
    text="""
    Print a completion script for bash, zsh or fish.

    Tab then completes commands, flags, their fixed values and files. From the cluster it completes keys, level by level
    up to each '/', and the names of locks, queues, jobs, services, members, users and roles.

    It finds the cluster as the command would, by the line's flags, exported variables and the profile. Only bash and
    zsh see flags behind the cursor, and only fish sees an assignment before the command. It offers no names if it would
    have to ask for a password, or if the cluster has not answered after a second.

    Of more than 500 keys on one level it offers a sample: type more to narrow it. Names are inserted quoted. Those with
    unprintable characters are left out, and so are arguments that begin with '-', except after '--'.
    """,
    examples="""
    source <(coord completion bash)          # in ~/.bashrc, to have it always
    source <(coord completion zsh)           # in ~/.zshrc
    coord completion fish > ~/.config/fish/completions/coord.fish
    """,
)
