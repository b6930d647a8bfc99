"""`coord history`."""

from __future__ import annotations

import os

from coord.cli.command import Command
from coord.cli.commands.history.output import Output, lease_text, value_text
from coord.cli.flags import Flag, Parsed, int_value
from coord.cli.global_flags import Settings
from coord.client.admin.history import KeyVersion
from coord.helpers.moments import local_time, rfc3339
from coord.tools.errors import bad_arguments
from coord.tools.quoting import quote


def _history(line: Parsed, settings: Settings) -> None:
    limit = line.number("limit")
    revision = line.number("rev")
    if len(line.words) != 1 or not line.words[0]:
        raise bad_arguments("history takes one key", "coord history <key>")
    if limit < 0 or revision < 0:
        raise bad_arguments("--limit and --rev cannot be negative")
    key = os.fsencode(line.words[0])
    output = Output(settings, "versions")
    count = 0
    with settings.client() as client:
        while True:
            page = client.history(key, revision=revision, limit=limit and limit - count)
            for version, older in zip(page.versions, [*page.versions[1:], None], strict=False):
                _add(output, version, older)
            count = count + len(page.versions)
            revision = page.next_revision
            if not page.more or 0 < limit <= count:
                break
    until = f" up to revision {line.number('rev')}" if line.number("rev") else ""
    words = [] if count else [f"{quote(key)} has no versions{until}."]
    if page.more:
        words.append(f"There are older versions: go on with --rev={revision}.")
    elif page.compact_revision:
        words.append(f"The history before revision {page.compact_revision} is compacted.")
    output.end(words, key=key, more=page.more, next_revision=revision, compact_revision=page.compact_revision)


def _add(output: Output, version: KeyVersion, older: KeyVersion | None) -> None:
    time = None if version.time_ms is None else rfc3339(version.time_ms)
    when = "time unknown" if version.time_ms is None else local_time(version.time_ms)
    change = {0: "removed", 1: "added"}.get(version.version, "changed")
    shown = "" if version.value is None else value_text(version.value, (older and older.value) or b"")
    shown += lease_text(version.lease)
    output.row(
        f"{version.revision:>8}  {when:<{len(local_time(version.time_ms or 0))}}  {change:<7}  {shown}".rstrip(),
        {
            "revision": version.revision,
            "time": time,
            "change": change,
            "value": version.value,
            "version": version.version,
            "lease": version.lease,
        },
    )


history = Command(
    "history",
    _history,
    usage="<key> [flags]",
    text="""
    List the puts and deletes of a key that are not compacted, the newest first.

    Each line has the revision, the time and the change. Long values are cut: 'coord get KEY --rev=N' shows all of one.
    """,
    examples="""
    coord history cfg/port
    coord history cfg/port --limit=5 -w json
    """,
    flags=(
        Flag("limit", "The most versions to show. 0 shows all.", 0, int_value, "N"),
        Flag("rev", "Begin at this revision, and not at the newest.", 0, int_value, "N"),
    ),
)
