"""`coord diff`: shows the keys that differ between two revisions or points in time."""

from __future__ import annotations

from collections import Counter
from typing import Final

from coord.cli.command import Command
from coord.cli.commands.history.output import Output, counts_text, kind_of
from coord.cli.commands.history.revisions import diff_pages, moment_value, prefix_of, revision_of
from coord.cli.flags import Flag, Parsed
from coord.cli.global_flags import Settings
from coord.command_base.errors import bad_arguments

_USAGE: Final = 'for example: coord diff --from "10m ago" cfg/'


def _diff(line: Parsed, settings: Settings) -> None:
    if "from" not in line.given:
        raise bad_arguments("diff needs --from, with a revision or a time", _USAGE)
    prefix = prefix_of(line, _USAGE)
    output = Output(settings, "changes")
    counts = Counter[str]()
    with settings.client() as client:
        before = revision_of(client, line, "from")
        after = revision_of(client, line, "to") if "to" in line.given else 0
        for page in diff_pages(client, prefix, before, after):
            after = page.to_revision
            counts.update(map(kind_of, page.changes))
            output.changes(page.changes)
    words = f"From revision {before} to {after}: {counts_text(counts) or 'nothing has changed'}."
    output.end([words], from_revision=before, to_revision=after)


diff = Command(
    "diff",
    _diff,
    usage="--from=<revision|time> [prefix] [flags]",
    text="""
    Show the keys whose value or lease differs between two revisions or times.

    Without a prefix, it compares all keys. Times are accurate to one second. A time without a zone is in this host's
    zone.
    """,
    examples="""
    coord diff --from 10m cfg/               # the same as "10m ago"
    coord diff --from 1200 --to 2027-01-31T09:55:00Z
    """,
    flags=(
        Flag("from", "The revision or time to compare from.", None, moment_value, "REVISION|TIME"),
        Flag("to", "The revision or time to compare to. The default is now.", None, moment_value, "REVISION|TIME"),
    ),
)
