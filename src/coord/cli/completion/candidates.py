"""Finds what may stand at the cursor.

The command's own parser reads the line, with a mark in place of the unfinished word. Where the mark ends up tells
whether that word is a command, an argument or a flag's value.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Literal

import click
from attrs import evolve

from coord.cli.command import Command, Group
from coord.cli.command_table import root
from coord.cli.completion.argument_types import meaning_of_flag, meanings_after
from coord.cli.flags import HELP, Flag, Listed, Meaning, Parsed, list_value, parse, text_value
from coord.cli.global_flags import GLOBAL_FLAGS
from coord.command_base.errors import CommandError

type Offer = Mapping[str, str] | Literal["files", "directories"]
"""Words with their descriptions, or what the shell is to complete by itself."""
type Lister = Callable[[Listed, str, Mapping[str, Any]], list[str]]
"""Returns the cluster's names of one kind that begin with a text, given the flags of the line."""
_CURSOR: Final = "\0"


def offer(before: Sequence[str], typed: str, after: Sequence[str], lister: Lister) -> Offer:
    """Return what may complete the word `typed`. `before` has the words between `coord` and it, `after` the rest."""
    for rest in (after, ()):  # the rest may name the endpoints, but may also be unfinished
        try:
            command, flags, line = _parsed([*before, _CURSOR, *rest])
        except CommandError:
            continue
        found = _offer_at(command, flags, line, typed, lister)
        if isinstance(found, str):
            return found
        return {word: about for word, about in found.items() if word.startswith(typed) and word.isprintable()}
    return "files"  # as without a script, which suits the flags that only `coord etcd` understands


def _parsed(words: Sequence[str]) -> tuple[Command | Group, Sequence[Flag], Parsed]:
    """Return the command or group that the cursor is in, its flags, and its line. Raises `CommandError`."""
    command: Command | Group = root
    inherited: tuple[Flag, ...] = ()
    given: dict[str, Any] = {}
    while True:
        flags = (*command.flags, *inherited, *(GLOBAL_FLAGS if isinstance(command, Group) else command.global_flags))
        line = parse(words, map(_lenient, flags), stop_at_word=isinstance(command, Group))
        for name, value in line.given.items():
            given[name] = given.get(name, ()) + value if isinstance(value, tuple) else value
        words = [*line.words, *line.rest]
        if isinstance(command, Command) or _CURSOR not in words[1:]:
            return command, flags, evolve(line, given=given)
        inherited, command = command.flags, _subcommand(command, words.pop(0))


def _lenient(flag: Flag) -> Flag:
    """Return a flag that accepts the cursor's mark as its value."""
    return flag if flag.is_bool or flag.read is list_value else evolve(flag, read=text_value)


def _subcommand(group: Command | Group, name: str) -> Command | Group:
    found = group.get_command(click.Context(group), name) if isinstance(group, Group) else None
    if not isinstance(found, Command | Group):
        raise CommandError("unknown command")
    return found


def _offer_at(command: Command | Group, flags: Sequence[Flag], line: Parsed, typed: str, lister: Lister) -> Offer:
    place = line.words.index(_CURSOR) if _CURSOR in line.words else 0
    is_after_dashes = line.after_dashes is not None and place >= len(line.words) - line.after_dashes
    for flag in flags:
        value = line.given.get(flag.name)
        if _CURSOR in (value if isinstance(value, tuple) else [value]):
            return _flag_values(flag, "", typed, line, lister)
        short = (f"-{flag.short}=", f"-{flag.short}") if flag.short and flag.metavar else ()
        for head in (f"--{flag.name}=", *short):
            if typed.startswith(head) and not is_after_dashes:
                return _flag_values(flag, head, typed, line, lister)
    if place and is_after_dashes and isinstance(command, Command) and "-- command" in command.usage:
        return "files"
    if typed.startswith("-") and not is_after_dashes:
        return {f"--{flag.name}": flag.help.partition(". ")[0].removesuffix(".") for flag in (*flags, HELP)}
    if isinstance(command, Group):
        return _commands_of(command)
    words: dict[str, str] = {}
    for meaning in meanings_after(command, line.words[:place]):
        found = _topics(line.words[:place]) if meaning == "topic" else _values(meaning, typed, line.given, lister)
        if isinstance(found, str):
            return found
        words |= found
    # The command would take a key such as `--endpoints=elsewhere` for a flag.
    return {word: about for word, about in words.items() if is_after_dashes or not word.startswith("-")}


def _flag_values(flag: Flag, head: str, typed: str, line: Parsed, lister: Lister) -> Offer:
    """Return the values of a flag. `head` is the beginning of `typed` that is no part of the value."""
    if flag.metavar.endswith(("…", "PREFIXES")):
        head = typed[: max(len(head), typed.rfind(",") + 1)]
    # A namespace that is being typed must not be looked up within the namespace of the environment.
    found = _values(meaning_of_flag(flag), typed.removeprefix(head), {**line.given, flag.name: ""}, lister)
    return found if isinstance(found, str) else {head + word: "" for word in found}


def _values(meaning: Meaning, typed: str, given: Mapping[str, Any], lister: Lister) -> Offer:
    match meaning:
        case tuple():
            return dict.fromkeys(meaning, "")
        case "file":
            return "files"
        case "directory":
            return "directories"
        case "text" | "topic":
            return {}
    return dict.fromkeys(lister(meaning, typed, given), "")


def _commands_of(group: Group) -> dict[str, str]:
    return {name: group.summary_of(name).removesuffix(".") for name in group.list_commands(click.Context(group))}


def _topics(words: Sequence[str]) -> dict[str, str]:
    topic: click.Command | None = root
    for word in words:
        topic = topic.get_command(click.Context(topic), word) if isinstance(topic, Group) else None
    return _commands_of(topic) if isinstance(topic, Group) else {}
