"""`coord help`: shows the help of a command or a command group."""

from __future__ import annotations

import click

from coord.cli.command import Command, Group
from coord.cli.flags import Parsed
from coord.cli.global_flags import Settings
from coord.cli.stdio import show
from coord.command_base.errors import CommandError
from coord.text.quoting import quote


def _help(line: Parsed, settings: Settings) -> None:
    context = click.get_current_context().find_root()
    for word in line.words:
        group = context.command
        command = group.get_command(context, word) if isinstance(group, Group) else None
        if command is None:
            topic = quote(" ".join(line.words), "'")
            hint = group.hint_for(context, word) if isinstance(group, Group) else "Run 'coord --help' for all commands."
            raise CommandError(f"unknown help topic {topic}", hint=hint)
        context = click.Context(command, parent=context, info_name=command.name)
    show(context.get_help().encode() + b"\n")


help_ = Command(
    "help",
    _help,
    usage="[command]",
    means={"command": "topic"},
    text="Show the help of a command.",
    examples="""
    coord help get
    coord help lease grant
    """,
)
