"""`coord compaction`: removes the history before a revision."""

from __future__ import annotations

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed, plain_int
from coord.cli.global_flags import Settings
from coord.cli.stdio import show
from coord.command_base.errors import CommandError, bad_arguments


def _compaction(line: Parsed, settings: Settings) -> None:
    if len(line.words) != 1:
        raise bad_arguments("compaction command needs 1 argument", "coord compaction <revision>")
    try:
        revision = plain_int(line.words[0])
    except ValueError as error:
        raise CommandError(str(error)) from None
    with settings.client() as client:
        client.compact(revision, physical=line.on("physical"))
    show(b"compacted revision %d\n" % revision)


compaction = Command(
    "compaction",
    _compaction,
    usage="<revision> [flags]",
    text="""
    Remove the history before a revision, to free space.

    Older revisions can no longer be read or watched; the current keys are kept. 'coord get x -w json' shows the current
    revision. A cluster with --auto-compaction-retention does this automatically.
    """,
    examples="""
    coord compaction 1234
    coord compaction 1234 --physical         # return when the space is free
    """,
    flags=(Flag("physical", "Return only when the old revisions are removed from disk."),),
)
