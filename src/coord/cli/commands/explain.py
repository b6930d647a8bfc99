"""`coord explain`: what went wrong and why, from the nodes' recent events or from log files."""

from __future__ import annotations

import io
import os
import select
import shutil
import stat
import sys
import time
from collections.abc import Sequence
from functools import partial
from typing import Final, cast

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed, text_value
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.output.json import document
from coord.cli.output.printer import text_lines
from coord.cli.stdio import show, show_message
from coord.moments import TIME_EXAMPLES, parse_time_ms
from coord.observe.explain.explainer import Explainer
from coord.observe.explain.incident import Incident
from coord.tools.errors import EXIT_FEATURE, CommandError, bad_arguments
from coord.tools.logs.files import STANDARD_INPUT, read_logs
from coord.tools.logs.lines import LineReader
from coord.tools.logs.text import report

_PIPE_WAIT_S: Final = 2.0
"""A script may leave standard input open, and never write to it."""


def _explain(line: Parsed, settings: Settings) -> None:
    if settings.format != "simple" and not settings.is_json:
        hint = "--write-out takes one of simple, json, jsonl here"
        raise CommandError(f"{settings.format} not supported as output format", status=EXIT_FEATURE, hint=hint)
    explainer = _explainer(line)
    reader = LineReader(explainer.feed)
    notes = _read(line, settings, reader)
    incidents = explainer.incidents()
    notes = [*_counts(reader), *notes, *explainer.notes]
    if not settings.is_json:
        width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
        found = list(report(incidents, width, has_evidence=line.on("verbose"))) or _nothing(line, reader)
        show(text_lines([*found, *notes]))
        return
    show(_as_json(incidents, settings.format))
    for note in notes:
        show_message(note)


def _explainer(line: Parsed) -> Explainer:
    since_s, until_s = line.given.get("since"), line.given.get("until")
    if since_s is not None and until_s is not None and since_s > until_s:
        raise bad_arguments("--since is later than --until", "swap them")
    if line.given.get("lock") == "":
        raise bad_arguments("--lock needs the name of a lock", "'coord locks' lists them")
    return Explainer(since_s=since_s, until_s=until_s, lock=line.given.get("lock"))


def _time_value(text: str) -> float:
    return parse_time_ms(text, time.time_ns() // 1_000_000) / 1000


def _read(line: Parsed, settings: Settings, reader: LineReader) -> list[str]:
    if line.words:
        if "endpoints" in line.given:
            show_message("Warning: --endpoints has no effect, because logs were named")
        return read_logs(line.words, reader)
    if "endpoints" not in line.given and _has_input():
        return read_logs([STANDARD_INPUT], reader)
    return _ask(settings, reader)


def _has_input() -> bool:
    """Return True if something was piped in. Programs and ssh also leave a pipe open in which nothing ever comes."""
    try:
        mode = os.fstat(sys.stdin.fileno()).st_mode
    except (OSError, ValueError):
        return False
    if not stat.S_ISFIFO(mode) and not stat.S_ISREG(mode):
        return False
    if not select.select([sys.stdin], [], [], _PIPE_WAIT_S)[0]:
        show_message("Warning: standard input is silent, so the nodes are asked. 'coord explain -' waits for it")
        return False
    return bool(cast(io.BufferedReader, sys.stdin.buffer).peek(1))


def _ask(settings: Settings, reader: LineReader) -> list[str]:
    import trio  # only here: reading files needs no event loop

    import coord
    from coord.tools.logs.nodes import ask_nodes

    connect = partial(coord.connect, timeout=settings.dial_timeout_s, exactly_once=False, **settings.access)
    with cluster_errors():
        return trio.run(ask_nodes, settings.endpoints, connect, settings.command_timeout_s, reader)


def _counts(reader: LineReader) -> list[str]:
    counts = [(reader.cut, "cut"), (reader.foreign, "foreign")]
    skipped = " and ".join(f"{count} {kind} line{'s' * (count != 1)}" for count, kind in counts if count)
    read = f"Read {reader.events} event{'s' * (reader.events != 1)}."
    return [f"{read} Skipped {skipped}." if skipped else read]


def _nothing(line: Parsed, reader: LineReader) -> list[str]:
    if not reader.events:
        return ["There is nothing to explain: the input has no log event of coord. A node logs to standard error."]
    narrowed = [f"--{name}" for name in ("since", "until", "lock") if name in line.given]
    return [f"No incidents match {' and '.join(narrowed)}." if narrowed else "No incidents."]


def _as_json(incidents: Sequence[Incident], form: str) -> bytes:
    objects = [incident.as_json() for incident in incidents]
    return b"".join(map(document, objects if form == "jsonl" else [{"incidents": objects}]))


explain = Command(
    "explain",
    _explain,
    usage="[flags] [FILE…]",
    text="""
    Say what went wrong in a cluster and why, with the cost and the next step.

    Without a FILE, it asks all nodes for their recent events. That needs no quorum, but with authentication the role
    root. A node forgets its events when it restarts.

    A FILE is a log, a directory of logs, or - for standard input. Logs may be compressed and in any order, and one may
    be missing. Lines may have what journald, Docker or Kubernetes put around them. Other lines are counted and skipped.
    """,
    examples="""
    coord explain
    coord explain --since "10m ago" --verbose
    coord explain --lock report
    coord explain n1.log n2.log.gz logs/ -w json
    journalctl -u coord | coord explain -
    """,
    flags=(
        Flag("verbose", "Show the evidence, with a lane for each node.", short="v"),
        Flag("since", f"Leave out incidents that ended before this time: {TIME_EXAMPLES}.", "", _time_value, "TIME"),
        Flag("until", "Leave out incidents that began after this time.", "", _time_value, "TIME"),
        Flag("lock", "Show only how this lock was lost.", "", text_value, "NAME"),
    ),
)
