"""`coord increment`: adds to a counter, and prints the new value."""

from __future__ import annotations

import os

from coord.cli.command import Command
from coord.cli.fence_flag import FENCE, WriteFence
from coord.cli.flags import Flag, Parsed, plain_int, refuse_extra_arguments, seconds_value
from coord.cli.global_flags import Settings
from coord.cli.signals import ttl_of
from coord.cli.stdio import show
from coord.command_base.errors import bad_arguments


def _increment(line: Parsed, settings: Settings) -> None:
    if not line.words or not line.words[0]:
        raise bad_arguments("increment needs a key that is not empty", "coord increment <key> [--by N] [--ttl SECONDS]")
    refuse_extra_arguments(line, 1, "give one key, and the amount with --by, such as --by=5 or --by=-5")
    ttl_s = ttl_of(line) if "ttl" in line.given else None
    fencing = WriteFence(line)
    # S18: if the answer is lost, the client sends the write again and gets the stored answer. A script could not
    # recover by itself, because the counter's value does not show whose increments it contains.
    with settings.client(exactly_once=True) as client, fencing.through(client) as fence:
        number = client.increment(os.fsencode(line.words[0]), line.number("by"), ttl=ttl_s, fence=fence)
    show(b"%d\n" % number)


increment = Command(
    "increment",
    _increment,
    usage="<key> [flags]",
    text="""
    Add to a counter, and print its new value.

    The value is decimal text, and an absent key counts as 0. Any other value stays unchanged, and the exit status is
    128. Every output format prints only the number.

    The increment is applied once, even across a failover. While a counter is only increased, no two commands print the
    same number. A command that fails may leave a gap.
    """,
    examples="""
    coord increment builds
    coord increment stock/tea --by=-2
    coord increment mails/sent --ttl 1h      # starts again at 1 an hour after the first call
    """,
    flags=(
        Flag("by", "Add this whole number, which may be negative or 0.", 1, plain_int, "N"),
        Flag(
            "ttl",
            "If this command creates the key, delete the key after this time: 30, 30s or 5m.",
            0,
            seconds_value,
            "SECONDS",
        ),
        FENCE,
    ),
)
