"""`coord export` and `coord import`: keys and values as text, one JSON object a line."""

from __future__ import annotations

import sys
from pathlib import Path

from attrs import evolve

from coord.cli.bringing import bring
from coord.cli.command import Command
from coord.cli.failure import EXIT_INPUT, CommandError, bad_arguments
from coord.cli.flags import Flag, Parsed, text_value
from coord.cli.global_flags import Settings, show
from coord.cli.json_lines import HEAD_BYTES, is_binary, read_pairs
from coord.cli.kv import GET_FLAGS
from coord.cli.kv import get as get_command
from coord.cli.output.printer import Report


def _export(line: Parsed, settings: Settings) -> None:
    if file := line.text("etcd"):
        if line.words or line.given.keys() & {"prefix", "from-key", "rev", "consistency"}:
            raise bad_arguments("a file of etcd always holds everything", "coord export --etcd=etcd.snapshot")
        from coord.cli.etcd_files import export_etcd  # it loads parts of a node

        export_etcd(Path(file), settings)
        return
    given = {**line.given, "prefix": True} if not line.words else line.given
    asked = evolve(
        line, words=line.words or ("",), given=given, defaults={flag.name: flag.default for flag in GET_FLAGS}
    )
    get_command.run(asked, evolve(settings, format="jsonl"))


def _import(line: Parsed, settings: Settings) -> None:
    if len(line.words) != 1:
        raise bad_arguments("import takes one file", "coord import cfg.jsonl, or - for standard input")
    printer = settings.printer("report")
    name, is_trial = line.words[0], line.on("dry-run")
    if "://" in name:
        hint = f"to follow a running cluster until you switch: coord mirror {name} {','.join(settings.endpoints)}"
        raise bad_arguments("import takes a file, not a cluster", hint)
    try:
        if name != "-" and _is_snapshot(Path(name)):
            from coord.cli.etcd_files import import_etcd  # it loads parts of a node

            done = import_etcd(name, settings, is_trial)
        else:
            data = sys.stdin.buffer.read() if name == "-" else Path(name).read_bytes()
            found, leased = read_pairs(data, "standard input" if name == "-" else name)
            with settings.client() as client:
                items = ((key, value, 0) for key, value in found.items())
                done = bring(client, items, is_trial)
            done.left_out = leased
    except OSError as error:
        raise CommandError(f"{name}: {error.strerror}", status=EXIT_INPUT) from error
    summary = {"changes": done.changes, "same": done.same, "leased": done.left_out, "dry_run": is_trial, **done.counts}
    words = [f"{done.changes} keys {'would be' if is_trial else 'were'} written, {done.same} are the same", *done.words]
    if is_trial and done.changes > len(done.rows):
        words.append(f"Only the first {len(done.rows)} changes are shown")
    if done.left_out:
        words.append(f"{done.left_out} keys with a lease were left out: they belong to running clients")
    show(printer.report(Report("keys", ("change", "key"), done.rows, summary, words)))


def _is_snapshot(path: Path) -> bool:
    # A look into a pipe would take its first lines away.
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return is_binary(file.read(HEAD_BYTES))


export = Command(
    "export",
    _export,
    usage="[key] [range_end] [flags]",
    text="""
    Print keys and values as text, one JSON object a line: all, or those that 'coord get' would find.

    All lines are of one revision. Keys and values that are no text are in Base64.
    """,
    examples="""
    coord export --prefix cfg/ > cfg.jsonl
    """,
    flags=[
        *(flag for flag in GET_FLAGS if flag.name in ("prefix", "from-key", "rev", "consistency")),
        Flag("etcd", "Write everything to a snapshot file of etcd instead.", "", text_value, "FILE"),
    ],
)
import_ = Command(
    "import",
    _import,
    usage="<file> [flags]",
    text="""
    Put the keys and values that 'coord export' has printed, or all that is in a snapshot file of etcd. Other keys stay.

    The whole file is checked before anything is written. Up to 4096 changes are one transaction, if they have at most
    1 MiB. A larger import that is interrupted has written a part: run it again for the rest.

    From a file of etcd, leases, users and roles come along too. Leases have their full TTL again, and their owners can
    renew them here. From lines of text, keys with a lease are left out, because they belong to clients that ran at that
    time.
    """,
    examples="""
    coord import cfg.jsonl --dry-run         # only shows what would change
    coord import cfg.jsonl
    coord import etcd.snapshot
    """,
    flags=(Flag("dry-run", "Write nothing, and show what would change."),),
)
