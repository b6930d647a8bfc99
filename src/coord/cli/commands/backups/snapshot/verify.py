"""`coord snapshot verify` and `coord snapshot status`: check a backup, and say what it holds."""

from __future__ import annotations

from typing import Any

from coord.cli.command import Command
from coord.cli.commands.backups.snapshot.files import (
    VERIFYING,
    file_of,
    inspect,
    locate,
    open_snapshot,
)
from coord.cli.flags import Parsed
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.progress import showing_progress
from coord.cli.stdio import show
from coord.command_base.errors import file_errors
from coord.store.snapshot.contents import Contents
from coord.text.sizes import human_bytes


@showing_progress("Looking for the backup")
def _verify(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("report")
    with file_errors(), open_snapshot(locate(file_of(line), only_inspects=True), doing=VERIFYING) as (read, name):
        contents = inspect(read, name)
    show(printer.report(Report("snapshot", (), (), summary_of(contents), [f"{name} is good: {describe(contents)}"])))


@showing_progress("Looking for the backup")
def _status(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("report")
    with file_errors(), open_snapshot(locate(file_of(line), only_inspects=True)) as (read, name):
        contents = inspect(read, name)
    size = human_bytes(contents.head.size_bytes)
    row = (f"{contents.hash:08x}", str(contents.meta.revision), str(contents.keys), size)
    if settings.format == "table" or settings.is_for_person:
        report = Report("snapshot", ("hash", "revision", "total keys", "total size"), [row], {}, ())
    else:
        report = Report("snapshot", (), (), summary_of(contents), [", ".join(row)])
    show(printer.report(report))


def summary_of(contents: Contents) -> dict[str, Any]:
    """Return the snapshot's hash, revision, key count and size, under the JSON field names that etcdctl uses."""
    return {
        "hash": contents.hash,
        "revision": contents.meta.revision,
        "totalKey": contents.keys,
        "totalSize": contents.head.size_bytes,
    }


def describe(contents: Contents) -> str:
    """Return the snapshot's revision, key count and size, in words."""
    return f"revision {contents.meta.revision}, {contents.keys} keys, {human_bytes(contents.head.size_bytes)}"


verify = Command(
    "verify",
    _verify,
    usage="<file or URL> [flags]",
    text="Check that a snapshot file is complete and undamaged. No running node is needed.",
    examples="""
    coord snapshot verify backup.snapshot
    gunzip < backup.gz | coord snapshot verify -
    """,
)

status = Command(
    "status",
    _status,
    usage="<file or URL> [flags]",
    text="""
    Check a snapshot file, and show what it holds.

    The fields of a line are: hash, revision, total keys, total size.
    """,
    examples="coord snapshot status backup.snapshot -w table",
)
