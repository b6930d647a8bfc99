"""`coord del`: deletes a key or a range. `coord txn` reuses `parse_delete` for its delete operations."""

from __future__ import annotations

from typing import Final, TypedDict

from coord.cli.command import Command
from coord.cli.commands.keys.get import PREFIX_OR_FROM, key_range
from coord.cli.flags import Flag, Parsed
from coord.cli.global_flags import Settings
from coord.cli.stdio import show
from coord.tools.errors import bad_arguments

DELETE_FLAGS: Final = (
    Flag("prefix", "Delete all keys that begin with <key>; an empty <key> means every key."),
    Flag("from-key", "Delete all keys from <key> on, in byte order."),
    Flag("prev-kv", "Print the deleted keys and values."),
)


class DeleteArguments(TypedDict):
    """The parsed arguments of a `del`. If `range_end` is None, only the single `key` is deleted."""

    key: bytes
    range_end: bytes | None
    prev_kv: bool


def parse_delete(line: Parsed) -> DeleteArguments:
    """Parse the arguments and flags of a `del`. Raises `CommandError` if they are wrong."""
    if not 1 <= len(line.words) <= 2:
        raise bad_arguments("del command needs one argument as key and an optional argument as range_end")
    if line.on("prefix") and line.on("from-key"):
        raise bad_arguments(PREFIX_OR_FROM)
    key, range_end = key_range(line)
    return DeleteArguments(key=key, range_end=range_end, prev_kv=line.on("prev-kv"))


def _delete(line: Parsed, settings: Settings) -> None:
    arguments = parse_delete(line)
    printer = settings.printer("delete")
    with settings.writer() as client:
        response = client.delete_response(**arguments)
    show(printer.delete(response))


delete = Command(
    "del",
    _delete,
    usage="<key> [range_end] [flags]",
    text="""
    Delete a key, or all keys from <key> up to but not including [range_end], in byte order.

    Prints the number of deleted keys, and with --prev-kv the keys and values.
    """,
    examples="""
    coord del cfg/color
    coord del cfg/ --prefix --prev-kv        # every key that begins with cfg/
    coord del a c                            # from a up to but without c
    """,
    flags=DELETE_FLAGS,
)
