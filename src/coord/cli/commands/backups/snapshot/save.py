"""`coord snapshot save` and `coord snapshot fetch`: store a backup from a node, or from object storage."""

from __future__ import annotations

import os
import shutil
import sys
import time
from pathlib import Path
from typing import Final

from coord.cli.command import Command
from coord.cli.commands.backups.snapshot.bucket import Stored
from coord.cli.commands.backups.snapshot.destination import destination_of
from coord.cli.commands.backups.snapshot.download import fetch, new_file, to_file, to_pipe
from coord.cli.commands.backups.snapshot.expectation import EXPECT_EVERY, report_backup
from coord.cli.commands.backups.snapshot.files import (
    PIPE,
    VERIFYING,
    file_of,
    inspect,
    read_file,
    refuse_foreign_file,
)
from coord.cli.commands.backups.snapshot.upload import remove_old, to_bucket
from coord.cli.commands.backups.snapshot.verify import describe, summary_of
from coord.cli.flags import Flag, Parsed, int_value, text_value
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.progress import showing_progress
from coord.cli.signals import Interrupted, interruptible
from coord.cli.stdio import show, show_message
from coord.command_base.errors import CommandError, bad_arguments, file_errors
from coord.copying.bucket.url import EXAMPLE, is_url

_NICE: Final = 5
"""`snapshot save` lowers its CPU priority by this much. Verifying a backup keeps a CPU busy for a while, and must not
slow down a node on the same host."""


def _save(line: Parsed, settings: Settings) -> None:
    name = file_of(line)
    printer = settings.printer("report")
    if name == PIPE and sys.stdout.isatty():
        raise bad_arguments(
            "cannot write a binary snapshot to a terminal: redirect standard output, or specify a file",
            "for example: coord snapshot save - | gzip > backup.gz",
        )
    if line.text("consistency") not in ("l", "s"):
        raise bad_arguments(
            f"unknown consistency flag {line.text('consistency')}",
            "--consistency must be l (linearizable) or s (serializable)",
        )
    if name == PIPE and "expect-every" in line.given:
        raise bad_arguments(
            "--expect-every cannot be used with '-', because coord cannot tell whether a piped backup is stored",
            "save to a file or URL instead",
        )
    url, keep = destination_of(line)
    is_serializable = line.text("consistency") == "s"
    began = time.monotonic()
    os.nice(_NICE)
    try:
        with showing_progress("Connecting", prints_text=name != PIPE), interruptible(), file_errors():
            if url is not None:
                url, contents = to_bucket(url, settings, serializable=is_serializable)
                name = str(url)
            else:
                chunks = fetch(settings, serializable=is_serializable)
                contents = to_pipe(chunks, sys.stdout.buffer) if name == PIPE else to_file(chunks, Path(name))
    except Interrupted:
        raise CommandError("interrupted: the backup was not saved") from None
    seconds = round(time.monotonic() - began, 1)
    if name == PIPE:
        show_message(f"Snapshot written: {describe(contents)}, {seconds} s")
        return
    summary = {"file": name, **summary_of(contents), "seconds": seconds}
    words = [f"Snapshot saved at {name}: {describe(contents)}, {seconds} s"]
    show(printer.report(Report("snapshot", (), (), summary, words)))
    if "expect-every" in line.given:
        report_backup(settings, line.number("expect-every"))
    if url is not None and keep:
        with showing_progress("Removing old backups"):
            remove_old(url, keep)


@showing_progress("Looking for the backup")
def _fetch(line: Parsed, settings: Settings) -> None:
    if len(line.words) != 2 or line.words[1] == PIPE or is_url(line.words[1]):
        raise bad_arguments(
            "fetch needs two arguments: the URL of a backup, and a local file to save it in",
            f"for example: coord snapshot fetch {EXAMPLE} backup.snapshot",
        )
    printer = settings.printer("report")
    stored = Stored.find(line.words[0])
    path = Path(line.words[1])
    try:
        with interruptible(), file_errors(), new_file(path) as file, stored.open() as pipe:
            shutil.copyfileobj(pipe, file)
            refuse_foreign_file(file, str(stored), "FILE")
            contents = inspect(read_file(file, str(stored), VERIFYING), str(stored))
    except Interrupted:
        raise CommandError(f"interrupted: {path} was not written") from None
    summary = {"file": str(path), **summary_of(contents)}
    show(printer.report(Report("snapshot", (), (), summary, [f"Snapshot saved at {path}: {describe(contents)}"])))


save = Command(
    "save",
    _save,
    usage="<file or URL> [flags]",
    text="""
    Save a consistent snapshot of the cluster to a file, while clients keep working.

    The first endpoint that answers sends the snapshot. While clients are writing, it sends slowly, so as not to
    delay them. The file is verified before it gets its final name. With '-', the snapshot goes to standard
    output. It holds all keys and values unencrypted. An existing file is replaced only if it is empty, or
    begins like a snapshot of coord or etcd.

    A URL such as s3://bucket/coord/ names object storage. Credentials, region and endpoint come from the
    cloud's usual variables. If the URL ends in a slash, the backup is named after the cluster and the time, and
    commands that read such a URL use the newest backup in that folder. After a transient error of the bucket or
    the cluster, a save to a URL is tried again in 10 s, and once more 20 s later.
    """,
    examples="""
    coord snapshot save backup.snapshot
    coord snapshot save - | gzip > backup.gz
    coord snapshot save s3://bucket/coord/ --keep=7 --expect-every=24h
    """,
    flags=(
        Flag(
            "consistency",
            "'l' (linearizable) saves all acknowledged writes. 's' (serializable) saves the node's local "
            "data, and works even without a leader.",
            "l",
            text_value,
            "l|s",
        ),
        Flag(
            "keep",
            "After saving, delete all but the newest N of this cluster's automatically named backups in the "
            "URL's folder.",
            0,
            int_value,
            "N",
        ),
        EXPECT_EVERY,
    ),
)

fetch_ = Command(
    "fetch",
    _fetch,
    usage="<URL> <file> [flags]",
    text="""
    Copy a backup from object storage to a file, and check it. No running node is needed.

    An existing file is replaced only if it is empty, or begins like a snapshot of coord or etcd.
    """,
    examples="coord snapshot fetch s3://bucket/coord/ backup.snapshot",
)
