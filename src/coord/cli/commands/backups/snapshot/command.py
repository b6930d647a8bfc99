"""`coord snapshot`: save, list, fetch, verify, status, diff and restore."""

from __future__ import annotations

import os
import shutil
import sys
import time
from pathlib import Path
from typing import Any, Final

from coord.cli.command import Command, Group
from coord.cli.commands.backups.snapshot.bucket import Stored
from coord.cli.commands.backups.snapshot.destination import destination_of
from coord.cli.commands.backups.snapshot.diff import diff
from coord.cli.commands.backups.snapshot.download import fetch, new_file, to_file, to_pipe
from coord.cli.commands.backups.snapshot.expectation import EXPECT_EVERY, report_backup
from coord.cli.commands.backups.snapshot.files import (
    PIPE,
    file_of,
    inspect,
    open_snapshot,
    read_etcd,
    refuse_foreign_file,
)
from coord.cli.commands.backups.snapshot.listing import list_
from coord.cli.commands.backups.snapshot.restore import restore
from coord.cli.commands.backups.snapshot.upload import remove_old, to_bucket
from coord.cli.flags import Flag, Parsed, int_value, text_value
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.output.rows import human_bytes
from coord.cli.signals import Interrupted, interruptible
from coord.cli.stdio import show, show_message, show_progress
from coord.store.snapshot.contents import Contents
from coord.tools.bucket.url import EXAMPLE, is_url
from coord.tools.errors import CommandError, bad_arguments, file_errors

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
        with interruptible(), file_errors():
            if url is not None:
                url, contents = to_bucket(url, settings, serializable=is_serializable)
                name = str(url)
            else:
                chunks = fetch(settings, serializable=is_serializable)
                contents = to_pipe(chunks, sys.stdout.buffer) if name == PIPE else to_file(chunks, Path(name))
    except Interrupted:
        raise CommandError("interrupted: the backup was not saved") from None
    finally:
        show_progress("")
    seconds = round(time.monotonic() - began, 1)
    if name == PIPE:
        show_message(f"Snapshot written: {_describe(contents)}, {seconds} s")
        return
    summary = {"file": name, **_summary(contents), "seconds": seconds}
    words = [f"Snapshot saved at {name}: {_describe(contents)}, {seconds} s"]
    show(printer.report(Report("snapshot", (), (), summary, words)))
    if "expect-every" in line.given:
        report_backup(settings, line.number("expect-every"))
    if url is not None and keep:
        remove_old(url, keep)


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
            contents = inspect(read_etcd(file, str(stored), is_checked=True) or file.read, str(stored))
    except Interrupted:
        raise CommandError(f"interrupted: {path} was not written") from None
    summary = {"file": str(path), **_summary(contents)}
    show(printer.report(Report("snapshot", (), (), summary, [f"Snapshot saved at {path}: {_describe(contents)}"])))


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
    """Return the snapshot's hash, revision, key count and size, under the JSON field names that etcdctl uses."""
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
        ),
        Command(
            "fetch",
            _fetch,
            usage="<URL> <file> [flags]",
            text="""
            Copy a backup from object storage to a file, and check it. No running node is needed.

            An existing file is replaced only if it is empty, or begins like a snapshot of coord or etcd.
            """,
            examples="coord snapshot fetch s3://bucket/coord/ backup.snapshot",
        ),
        Command(
            "verify",
            _verify,
            usage="<file or URL> [flags]",
            text="Check that a snapshot file is complete and undamaged. No running node is needed.",
            examples="""
            coord snapshot verify backup.snapshot
            gunzip < backup.gz | coord snapshot verify -
            """,
        ),
        Command(
            "status",
            _status,
            usage="<file or URL> [flags]",
            text="""
            Check a snapshot file, and show what it holds.

            The fields of a line are: hash, revision, total keys, total size.
            """,
            examples="coord snapshot status backup.snapshot -w table",
        ),
        list_,
        diff,
        restore,
    ),
)
