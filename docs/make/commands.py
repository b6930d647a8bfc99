"""`commands.md`: every command of `coord`, from the tree of commands that `coord --help` shows."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from textwrap import dedent
from typing import Final

import click

from coord.cli.command import Command, Group
from coord.cli.command_table import root
from coord.cli.flags import Flag
from coord.cli.global_flags import GLOBAL_FLAGS

from .markdown import fence, prose, table

OPENING: Final = """# Commands

*This page is made from `src/coord/cli/` by `make docs`.*

Commands, flags, output and exit statuses are those of `etcdctl`, with additions.
`coord COMMAND --help` prints a command's section of this page.

- A command may be shortened to any unambiguous prefix: `coord ver`.
- Flags may appear anywhere on the line, as `--flag value` or `--flag=value`. After `--` nothing is a flag.
  `lock`, `once` and `queue work` take no flag after the first word of the command that they run.
- A duration is `500ms`, `1m30s` or `1d`.
"""

GLOBAL: Final = """## Global flags

All commands that talk to a cluster take these flags, before or after the command.
If a flag is not given, its environment variable is used.
"""


def _commands(name: str, command: click.Command | None) -> Iterator[tuple[str, Command | Group]]:
    """Yield each command with its full name, groups before what is in them."""
    assert isinstance(command, Command | Group)
    yield name, command
    if isinstance(command, Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            yield from _commands(f"{name} {word}", command.get_command(context, word))


def _flags(flags: Sequence[Flag], variables: bool = False) -> str:
    head = ("flag", *(["variable"] if variables else []), "default", "meaning")
    rows = []
    for flag in flags:
        short = f"`-{flag.short}`, " if flag.short else ""
        value = f"={flag.metavar}" if flag.metavar else ""
        default = "" if flag.is_bool or flag.default in ("", 0, ()) else f"`{flag.shown(flag.default)}`"
        variable = [f"`COORD_{flag.name.upper().replace('-', '_')}`"] if variables else []
        rows.append((f"{short}`--{flag.name}{value}`", *variable, default, prose(flag.help)))
    return table(head, rows)


def _text(text: str) -> list[str]:
    """Return the paragraphs of a help text; what is indented there is set as it stands."""
    return [
        fence(dedent(part), "text") if part.startswith("  ") else prose(part) for part in text.strip("\n").split("\n\n")
    ]


def _section(name: str, command: Command | Group) -> str:
    parts = [f"{'###' if name.count(' ') == 1 else '####'} {name}"]
    if isinstance(command, Command):
        parts.append(fence(f"{name} {command.usage}"))
    parts += _text(command.help or "")
    if name == "coord serve":
        parts.append("Its flags are the [settings of a node](settings.md).")
    elif command.flags:
        parts.append(_flags(command.flags))
    if isinstance(command, Command) and command.examples:
        parts.append(fence(command.examples, "sh"))
    return "\n\n".join(parts)


def _link(name: str, label: str) -> str:
    return f"[`{label}`](#{name.replace(' ', '-')})"


def _task(heading: str, words: Collection[str]) -> str:
    """Return the part of the page for one heading of the help."""
    context = click.Context(root)
    found = [one for word in words for one in _commands(f"coord {word}", root.get_command(context, word))]
    rows = [
        (_link(name, name), prose((command.help or "").partition("\n\n")[0]))
        for name, command in found
        if isinstance(command, Command)
    ]
    sections = [_section(name, command) for name, command in found]
    return "\n\n".join([f"## {heading}", table(("command", "does"), rows), *sections])


def page() -> str:
    """Return the text of the page."""
    rows = [
        (heading, ", ".join(_link(f"coord {word}", word) for word in words)) for heading, words in root.sections.items()
    ]
    overview = table(("task", "commands"), rows)
    tasks = [_task(heading, words) for heading, words in root.sections.items()]
    return "\n\n".join([OPENING.rstrip(), overview, GLOBAL.rstrip(), _flags(GLOBAL_FLAGS, True), *tasks]) + "\n"
