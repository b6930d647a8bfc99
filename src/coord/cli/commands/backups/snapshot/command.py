"""`coord snapshot`: save, verify, status and restore."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import Any, Final

from coord.cli.command import Command, Group
from coord.cli.commands.backups.snapshot.diff import diff
from coord.cli.commands.backups.snapshot.download import fetch, to_file, to_pipe
from coord.cli.commands.backups.snapshot.files import PIPE, file_of, inspect, open_snapshot
from coord.cli.commands.backups.snapshot.restore import restore
from coord.cli.flags import Flag, Parsed, text_value
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.output.rows import human_bytes
from coord.cli.signals import Interrupted, interruptible
from coord.cli.stdio import show, show_message
from coord.store.snapshot.contents import Contents
from coord.tools.errors import CommandError, bad_arguments, file_errors

_NICE: Final = 5
"""To check a backup takes a CPU for a while. Nodes on the same host come first."""


def _save(line: Parsed, settings: Settings) -> None:
    name = file_of(line)
    printer = settings.printer("report")
    if name == PIPE and sys.stdout.isatty():
        raise bad_arguments("a snapshot is no text for a terminal", "coord snapshot save - | gzip > backup.gz")
    if line.text("consistency") not in ("l", "s"):
        raise bad_arguments(f"unknown consistency flag {line.text('consistency')}", "--consistency takes l or s")
    began = time.monotonic()
    os.nice(_NICE)
    chunks = fetch(settings, serializable=line.text("consistency") == "s")
    try:
        with interruptible(), file_errors():
            contents = to_pipe(chunks, sys.stdout.buffer) if name == PIPE else to_file(chunks, Path(name))
    except Interrupted:
        raise CommandError("interrupted: there is no backup") from None
    seconds = round(time.monotonic() - began, 1)
    if name == PIPE:
        show_message(f"Snapshot written: {_describe(contents)}, {seconds} s")
        return
    summary = {"file": name, **_summary(contents), "seconds": seconds}
    words = [f"Snapshot saved at {name}: {_describe(contents)}, {seconds} s"]
    show(printer.report(Report("snapshot", (), (), summary, words)))


def _verify(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("report")
    with file_errors(), open_snapshot(file_of(line)) as (read, name):
        contents = inspect(read, name)
    show(printer.report(Report("snapshot", (), (), _summary(contents), [f"{name} is good: {_describe(contents)}"])))


def _status(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("report")
    with file_errors(), open_snapshot(file_of(line)) as (read, name):
        contents = inspect(read, name)
    size = human_bytes(contents.head.size_bytes)
    row = (f"{contents.hash:08x}", str(contents.meta.revision), str(contents.keys), size)
    if settings.format == "table":
        report = Report("snapshot", ("hash", "revision", "total keys", "total size"), [row], {}, ())
    else:
        report = Report("snapshot", (), (), _summary(contents), [", ".join(row)])
    show(printer.report(report))


def _summary(contents: Contents) -> dict[str, Any]:
    """Return the facts with the names that etcdctl gives them."""
    return {
        "hash": contents.hash,
        "revision": contents.meta.revision,
        "totalKey": contents.keys,
        "totalSize": contents.head.size_bytes,
    }


def _describe(contents: Contents) -> str:
    return f"revision {contents.meta.revision}, {contents.keys} keys, {human_bytes(contents.head.size_bytes)}"


snapshot = Group(
    "snapshot",
    text="Save the whole state of a cluster to a file, check such a file, and make a new cluster from it.",
    commands=(
        Command(
            "save",
            _save,
            usage="<file> [flags]",
            text="""
            Save the state of the cluster at one moment to a file, while clients go on.

            The first endpoint that answers sends it. While clients write, it sends slowly, so as not to hold them up.
            The file is checked before it gets its name. With '-' it goes to standard output. It holds all keys and
            values in the clear.
            """,
            examples="""
            coord snapshot save backup.snapshot
            coord snapshot save - | gzip > backup.gz
            """,
            flags=(
                Flag(
                    "consistency",
                    "'l' saves all acknowledged writes. 's' saves what the node has, even without a leader.",
                    "l",
                    text_value,
                    "l|s",
                ),
            ),
        ),
        Command(
            "verify",
            _verify,
            usage="<file> [flags]",
            text="Check that a snapshot file is complete and undamaged. It needs no node.",
            examples="""
            coord snapshot verify backup.snapshot
            gunzip < backup.gz | coord snapshot verify -
            """,
        ),
        Command(
            "status",
            _status,
            usage="<file> [flags]",
            text="""
            Check a snapshot file, and show what it holds.

            The fields of a line are: hash, revision, total keys, total size.
            """,
            examples="coord snapshot status backup.snapshot -w table",
        ),
        diff,
        restore,
    ),
)
