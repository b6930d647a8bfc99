"""`coord import`: put keys from JSON, from a snapshot file of etcd, or from a running etcd."""

from __future__ import annotations

import os
import re
import stat
import sys
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from coord.cli.catalog import WITH_QUEUES_AND_JOBS, left_alone_fields, left_alone_lines, spared
from coord.cli.command import Command
from coord.cli.commands.backups.packed_files import START_BYTES, packing_of
from coord.cli.flags import Flag, Parsed, duration_value, text_value
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.progress import showing_progress
from coord.cli.stdio import report_ignored, show, show_message
from coord.cli.waiting import showing_warnings
from coord.client.connection.name import client_name
from coord.client.recipes.outages import WAIT_LOG
from coord.command_base.errors import EXIT_INPUT, CommandError, bad_arguments
from coord.command_base.progress import Phase
from coord.copying.bucket.url import is_bucket_url
from coord.copying.importer.batch import batch
from coord.copying.importer.json_lines import read_pairs
from coord.copying.importer.json_text import is_binary
from coord.copying.importer.keys import ImportResult, import_keys
from coord.errors import NodeError
from coord.text.shell import for_shell

_RUNNING_ETCD_FLAGS: Final = (
    Flag(
        "finish",
        "Complete the migration from a running etcd: copy the last changes, the leases, users and roles, compare "
        "both clusters, and exit.",
    ),
    Flag(
        "replace",
        "At the start, compare all keys with those of the running etcd, overwrite those that differ, and delete those "
        "that etcd does not have. Use this once by hand, not in a service.",
    ),
    Flag(
        "interval",
        "How often to print the progress of an import from a running etcd.",
        10.0,
        duration_value,
        "DURATION",
    ),
    Flag("source-user", "The user name for etcd. It needs the role root.", "", text_value, "NAME[:PASSWORD]"),
    Flag("source-password", "The password for --source-user.", "", text_value, "PASSWORD"),
    Flag("source-cacert", "Like --cacert, but for the connection to etcd.", "", text_value, "FILE"),
    Flag("source-cert", "Like --cert, but for the connection to etcd.", "", text_value, "FILE"),
    Flag("source-key", "Like --key, but for the connection to etcd.", "", text_value, "FILE"),
    Flag("source-insecure-skip-tls-verify", "Like --insecure-skip-tls-verify, but for the connection to etcd."),
)


@showing_warnings(WAIT_LOG)
@showing_progress("Opening the source")
def _import(line: Parsed, settings: Settings) -> None:
    if len(line.words) != 1:
        raise bad_arguments(
            "import needs exactly one argument: a file or a URL",
            "for example: coord import cfg.jsonl (- reads standard input)",
        )
    printer = settings.printer("report")
    name = line.words[0]
    is_dry_run = line.on("dry-run")
    if "://" in name and not is_bucket_url(name):
        from coord.cli.commands.backups.import_export.from_running_etcd import (
            import_running,  # imported lazily, because it loads server code
        )

        import_running(line, settings)
        return
    for flag in _RUNNING_ETCD_FLAGS:
        if flag.name in line.given:
            hint = f"for example: coord import http://127.0.0.1:2379 --{flag.name}{flag.metavar and '='}{flag.metavar}"
            raise bad_arguments(
                f"--{flag.name} works only with the URL of a running etcd, but {name} is not such a URL", hint
            )
    try:
        with _opened(name) as file:
            result = _import_file(file, name, line, settings)
    except NodeError as error:
        raise CommandError(str(error)) from error
    except OSError as error:
        hint = (
            f"to import from a running etcd, give a URL with a scheme: coord import {for_shell(f'http://{name}')}"
            if re.search(r":\d+$", name)
            else ""
        )
        raise CommandError(f"{name}: {error.strerror}", status=EXIT_INPUT, hint=hint) from error
    if result.is_unguarded:
        show_message(
            "Warning: if a program acquired a lock during this import, and the file contains that lock's key, the "
            "lock may now have two holders. The cluster prevents this once 'coord upgrade finish' has been run."
        )
    summary = {
        "changes": result.changes,
        "same": result.same,
        "leased": result.left_out,
        "dry_run": is_dry_run,
        **left_alone_fields(result.left_alone),
        **result.counts,
    }
    words = [
        f"{result.changes} keys {'would be' if is_dry_run else 'were'} written, {result.same} already had the same "
        "value",
        *result.notes,
    ]
    if is_dry_run and result.changes > len(result.rows):
        words.append(f"Only the first {len(result.rows)} changes are shown")
    if result.left_out:
        words.append(f"{result.left_out} keys with a lease were left out: they belong to running clients")
    words += left_alone_lines(result.left_alone)
    show(printer.report(Report("keys", ("change", "key"), result.rows, summary, words)))


def _opened(name: str) -> AbstractContextManager[BinaryIO]:
    if is_bucket_url(name):
        from coord.cli.commands.backups.snapshot.bucket import Stored  # imported lazily: it loads server code

        return Stored.find(name).copy()
    return nullcontext(sys.stdin.buffer) if name == "-" else Path(name).open("rb")


def _import_file(file: BinaryIO, name: str, line: Parsed, settings: Settings) -> ImportResult:
    is_dry_run = line.on("dry-run")
    start = b"" if name == "-" else _start_of(file)
    if packing := packing_of(start):
        text = f"cannot import {name}, because {packing.description}: nothing was written"
        raise CommandError(text, status=EXIT_INPUT, hint=packing.hint(name, "> UNPACKED"))
    if is_binary(start):
        from coord.copying.importer.etcd_snapshot import import_etcd  # imported lazily: it loads server code

        connect = partial(settings.client, exactly_once=True)
        return import_etcd(file, name, connect, is_dry_run, partial(spared, line=line), is_insecure=line.on("insecure"))
    found, leased = read_pairs(file, "standard input" if name == "-" else name, report_ignored)
    # Members record which client wrote each revision. A small import is one ordinary transaction, so the client's name
    # is the only thing that marks it as an import in that record.
    name = client_name(program="coord import")
    Phase("Connecting").begin()
    with settings.client(exactly_once=True, name=name) as client, batch(client) as changes:
        items = ((key, value, 0) for key, value in found.items())
        result = import_keys(client, changes, items, is_dry_run, spared(client, line), total=len(found))
    result.settle(changes)
    result.left_out += leased
    return result


def _start_of(file: BinaryIO) -> bytes:
    # Only a regular file is checked for a header. Reading the start of a pipe would consume its first lines.
    return os.pread(file.fileno(), START_BYTES, 0) if stat.S_ISREG(os.fstat(file.fileno()).st_mode) else b""


import_ = Command(
    "import",
    _import,
    usage="<file or URL> [flags]",
    text="""
    Import the keys and values that 'coord export', 'consul kv export' or 'etcdctl get -w json' has printed, or the
    whole contents of an etcd snapshot file. Other keys are kept. Queues and jobs that already exist in the cluster are
    skipped. No key loses its lease.

    An interrupted import writes either all keys or none. Up to 4096 keys are written in one transaction, if their total
    size is at most 1 MiB, with each key counted twice. A larger import, of up to 1 GiB, is first uploaded to the
    cluster. The cluster then writes it in parts, even if the command exits meanwhile.

    From an etcd snapshot, leases, users and roles are imported too. Leases start again with their full TTL, and their
    owners can renew them in coord. From JSON, keys with a lease are skipped, because they belong to clients that were
    running at the time of the export. If etcd has authentication enabled, this cluster needs it too.

    With the URL of a running etcd, the command copies all keys to a coord cluster that has no keys, and then keeps
    copying each change. If it is killed, coord has either no copies or a consistent copy of one moment. To switch to
    coord, stop the programs that write to etcd, and run the command again with --finish. That also copies the leases,
    users and roles. If others have written keys to coord meanwhile, the command stops and names those keys.
    """,
    examples="""
    coord import cfg.jsonl --dry-run         # only shows what would change
    coord import cfg.jsonl
    consul kv export cfg/ | coord import -
    coord import etcd.snapshot
    coord import http://127.0.0.1:2379 --finish    # the last copy, once etcd's writers have stopped
    """,
    flags=(
        Flag("dry-run", "Show what importing the file would change, without writing anything."),
        Flag("insecure", "Import from an etcd with authentication even if this cluster has none."),
        WITH_QUEUES_AND_JOBS,
        *_RUNNING_ETCD_FLAGS,
    ),
)
