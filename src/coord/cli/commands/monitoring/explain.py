"""`coord explain`: what went wrong and why, from the nodes' recent events or from log files."""

from __future__ import annotations

import io
import os
import select
import shutil
import stat
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, cast

from attrs import evolve

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed, text_value
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.output.json import document
from coord.cli.output.printer import text_lines
from coord.cli.stdio import show, show_message
from coord.helpers.moments import TIME_EXAMPLES, end_of_second_ms, parse_time_ms, understood
from coord.helpers.printable import printable
from coord.observe.explain.explainer import Explainer
from coord.observe.explain.incident import Incident
from coord.observe.explain.questions import Question
from coord.observe.explain.rules.actions import outside_namespace
from coord.tools.errors import EXIT_FEATURE, CommandError, bad_arguments
from coord.tools.logs.files import STANDARD_INPUT, read_logs
from coord.tools.logs.lines import LineReader
from coord.tools.logs.text import folded, folded_changes, report

_PIPE_WAIT_S: Final = 2.0
"""A script may leave standard input open, and never write to it."""
_KEY_FILE_BYTES: Final = 65_536
_FLAGS: Final = {"lock": "lock", "service": "service", "key": "prefix"}
_HOW_TO_LIST: Final = {
    "lock": "'coord locks' lists them",
    "service": "'coord services' lists them",
    "key": "a prefix works too",
}
_Read = tuple[list[str], list[str], list[Incident] | None]
"""What could not be read, how the cluster is now, and the incidents of a user that may read no events."""


def _explain(line: Parsed, settings: Settings) -> None:
    if settings.format != "simple" and not settings.is_json:
        hint = "--write-out takes one of simple, json, jsonl here"
        raise CommandError(f"{settings.format} not supported as output format", status=EXIT_FEATURE, hint=hint)
    explainer = _explainer(line, settings.namespace)
    reader = LineReader(explainer.feed, time.time())
    unseen, now, own = _read(line, settings, reader, explainer)
    incidents = explainer.incidents() if own is None else [one for one in own if explainer.is_in_time(one)]
    if settings.namespace:
        for found in (incidents, explainer.changes):
            found[:] = [evolve(one, advice=outside_namespace(one.advice)) for one in found]
    counts = _counts(reader) if own is None else []
    unseen = [*unseen, *explainer.unseen]
    notes = [*now, *counts, *explainer.notes]
    if settings.is_json:
        _show_json(settings.format, incidents, explainer, unseen, now)
        for note in (*unseen, *notes):
            show_message(note)
        return
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    paragraphs = partial(report, width=width, has_evidence=line.on("verbose"))
    lines = [*map(printable, unseen), ""] if unseen else []
    nothing = _nothing(line, reader, explainer, bool(unseen)) if own is None else "No incidents of yours were found."
    lines += list(paragraphs(incidents)) or [nothing, ""]
    if not line.on("verbose") and not _asked(line):
        lines += folded_changes(explainer.changes, width)
    elif explainer.changes:
        lines += ["Changes:", *paragraphs(explainer.changes)]
    if explainer.warnings:
        lines += (
            ["Warnings:", *paragraphs(explainer.warnings)] if line.on("verbose") else folded(explainer.warnings, width)
        )
    show(text_lines([*lines, *map(printable, notes)]))


def _explainer(line: Parsed, namespace: str) -> Explainer:
    since_s = line.given.get("since")
    until_s = line.given.get("until")
    if since_s is not None and until_s is not None and since_s > until_s:
        raise bad_arguments("--since is later than --until", "swap them")
    asked = _asked(line)
    if len(asked) > 1:
        raise bad_arguments(
            f"{' and '.join(f'--{about}' for about in asked)} are separate questions", "ask one at a time"
        )
    for about, name in asked.items():
        if not name:
            raise bad_arguments(f"--{about} needs the name of a {about}", _HOW_TO_LIST[about])
    for flag, at_s in (("since", since_s), ("until", until_s)):
        if at_s is not None:
            show_message(understood(flag, round(at_s * 1000), time.time_ns() // 1_000_000))
    if until_s is not None:
        until_s = end_of_second_ms(round(until_s * 1000)) / 1000
    question = next((Question(about, namespace + name) for about, name in asked.items()), None)
    return Explainer(since_s=since_s, until_s=until_s, question=question)


def _asked(line: Parsed) -> dict[str, str]:
    return {about: line.given[flag] for about, flag in _FLAGS.items() if flag in line.given}


def _with_key_as_question(line: Parsed) -> Parsed:
    """Take `--key` for `--prefix`, unless it is the global flag that names the key of a TLS certificate."""
    if "key" not in line.given or "prefix" in line.given or _is_for_tls(line):
        return line
    given = dict(line.given)
    given["prefix"] = given.pop("key")
    return evolve(line, given=given)


def _is_for_tls(line: Parsed) -> bool:
    if "cert" in line.given or (os.environ.get("COORD_CERT") and not os.environ.get("COORD_KEY")):
        return True
    # The certificate may come from a profile.
    with suppress(OSError, ValueError):
        if (path := Path(line.given["key"])).is_file():
            with path.open("rb") as file:
                return b"PRIVATE KEY" in file.read(_KEY_FILE_BYTES)
    return False


def _time_value(text: str) -> float:
    return parse_time_ms(text, time.time_ns() // 1_000_000) / 1000


def _read(line: Parsed, settings: Settings, reader: LineReader, explainer: Explainer) -> _Read:
    if line.words:
        if "endpoints" in line.given:
            show_message("Warning: --endpoints has no effect, because logs were named")
        return read_logs(line.words, reader), [], None
    if "endpoints" not in line.given and _has_input():
        return read_logs([STANDARD_INPUT], reader), [], None
    return _ask(settings, reader, explainer, _asked(line))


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


def _ask(settings: Settings, reader: LineReader, explainer: Explainer, question: dict[str, str]) -> _Read:
    import trio  # only here: reading files needs no event loop

    import coord
    from coord.tools.logs.nodes import ask_nodes

    connect = partial(coord.connect, timeout=settings.dial_timeout_s, exactly_once=False, **settings.access)
    with cluster_errors():
        asked = trio.run(ask_nodes, settings.endpoints, connect, settings.command_timeout_s, reader, question)
    explainer.present = asked.present
    return asked.unseen, asked.now, asked.own


def _counts(reader: LineReader) -> list[str]:
    counts = [(reader.cut, "cut"), (reader.foreign, "foreign")]
    skipped = " and ".join(f"{count} {kind} line{'s' * (count != 1)}" for count, kind in counts if count)
    read = f"Read {reader.events} event{'s' * (reader.events != 1)}."
    return [f"{read} Skipped {skipped}." if skipped else read]


def _nothing(line: Parsed, reader: LineReader, explainer: Explainer, has_gaps: bool) -> str:
    if not reader.events:
        return "There is nothing to explain: the input has no log event of coord. A node logs to standard error."
    if explainer.warnings:
        return "The logs show only the warnings below."
    if narrowed := [f"--{name}" for name in ("since", "until") if name in line.given] + [
        f"--{one}" for one in _asked(line)
    ]:
        return f"No incidents match {' and '.join(narrowed)}."
    return "No incidents in the lines that are there." if has_gaps or reader.cut else "No incidents."


def _show_json(form: str, incidents: list[Incident], explainer: Explainer, unseen: list[str], now: list[str]) -> None:
    if form == "jsonl":
        show(b"".join(document(incident.as_json()) for incident in incidents))
        for one in (*explainer.changes, *explainer.warnings):
            show_message(one.summary)
        return
    lists = {"incidents": incidents, "changes": explainer.changes, "warnings": explainer.warnings}
    objects = {name: [one.as_json() for one in found] for name, found in lists.items()}
    show(document({"unseen": unseen, **objects, "now": now}))


explain = Command(
    "explain",
    _explain,
    usage="[flags] [FILE…]",
    text="""
    Say what went wrong in a cluster and why, with the cost and the next step.

    The report begins with what the logs do not cover. Incidents follow. One line sums up what was done on
    purpose, but deletes of ranges are shown in full. Another line names the warnings that healthy clusters log too.

    Without a FILE, it asks all nodes for their recent events, and how they are now. That needs no quorum. Nodes
    keep their recent events through restarts. A user without the role root learns only how its locks, instances and
    keys were lost, and what quotas and limits did to it.

    --key is another name for --prefix. But it still names the key of a TLS certificate if --cert is given too, or if
    it is a file with a private key.

    A FILE is a log, a directory of logs, or - for standard input. Logs may be compressed and in any order, and one may
    be missing. Lines may have what journald, Docker or Kubernetes put around them. What systemd says about the end
    of a node counts too. Other lines are counted and skipped.
    """,
    examples="""
    coord explain
    coord explain --since "10m ago" --verbose
    coord explain --lock report
    coord explain --service payments
    coord explain --key config/
    coord explain n1.log n2.log.gz logs/ -w json
    journalctl -u coord | coord explain -
    """,
    flags=(
        Flag("verbose", "Show each change and warning, and the evidence with a lane for each node.", short="v"),
        Flag("since", f"Leave out incidents that ended before this time: {TIME_EXAMPLES}.", "", _time_value, "TIME"),
        Flag("until", "Leave out incidents that began after this time.", "", _time_value, "TIME"),
        Flag("lock", "Show only how this lock, election, job or partition was lost.", "", text_value, "NAME"),
        Flag("service", "Show only how this service lost its instances.", "", text_value, "NAME"),
        Flag("prefix", "Show only who deleted this key, or keys that begin so.", "", text_value, "KEY"),
    ),
    reread=_with_key_as_question,
)
