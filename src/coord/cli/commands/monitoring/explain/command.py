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
from typing import Any, Final, cast

from attrs import define, evolve, field

from coord.cli.command import Command
from coord.cli.commands.monitoring.explain.log_sources.files import STANDARD_INPUT, read_logs
from coord.cli.commands.monitoring.explain.log_sources.lines import LineReader
from coord.cli.commands.monitoring.explain.report import folded, folded_changes, report
from coord.cli.flags import Flag, Parsed, text_value
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.output.json import document
from coord.cli.output.printer import text_lines
from coord.cli.stdio import show, show_message
from coord.command_base.errors import EXIT_FEATURE, CommandError, bad_arguments
from coord.explain.explainer import Explainer
from coord.explain.incident import Incident
from coord.explain.questions import LATER_CHANGE, InHistory, Question
from coord.text.moments import TIME_EXAMPLES, end_of_second_ms, parse_time_ms, understood
from coord.text.printable import printable

_PIPE_WAIT_S: Final = 2.0
"""How long to wait for piped logs on standard input before querying the nodes instead. A script may leave standard
input open and never write to it."""
_KEY_FILE_BYTES: Final = 65_536
_FLAGS: Final = {"lock": "lock", "service": "service", "key": "prefix"}
_HOW_TO_LIST: Final = {
    "lock": "'coord locks' lists them",
    "service": "'coord services' lists them",
    "key": "a prefix works too",
}
_Times = tuple[float | None, float | None]
"""The values of `--since` and `--until` in Unix seconds, each None if it was not given."""


@define
class _Report:
    """Everything that `coord explain` has found and will print.

    `now` describes the cluster's present state, `holders` says who holds the lock, service or key that the user asked
    about, `past` who held it before, and `unseen` says what the logs do not cover.
    """

    explainer: Explainer
    reader: LineReader
    incidents: list[Incident]
    unseen: list[str]
    now: list[str] = field(factory=list)
    holders: list[str] = field(factory=list)
    past: list[str] = field(factory=list)
    history: dict[str, Any] | None = None
    """What the store's history says about the lock, service or key in question, for JSON output. None if it was not
    read."""
    is_own: bool = False
    """True if the user may not read the nodes' events, so that the report has only that user's own incidents."""


def _explain(line: Parsed, settings: Settings) -> None:
    if settings.format != "simple" and not settings.is_json:
        hint = "for this command, --write-out must be one of simple, json, jsonl"
        raise CommandError(f"{settings.format} not supported as output format", status=EXIT_FEATURE, hint=hint)
    times = _times(line)
    question = _question(line, settings.namespace)
    if (logs := _logs_named(line)) is None:
        result = _from_cluster(line, settings, times, question)
    else:
        explainer, reader = _explainer(times, question)
        unseen = read_logs(logs, reader)
        result = _Report(explainer, reader, explainer.incidents(), unseen)
    explainer = result.explainer
    incidents = result.incidents
    unseen = [*result.unseen, *explainer.unseen]
    if not (result.reader.events or result.is_own or result.history is not None):
        # A report without incidents would look like that of a healthy cluster.
        for note in (*result.unseen, *result.now, *_counts(result.reader)):
            show_message(note)
        hint = "pass the log of a node, which it writes to standard error"
        raise CommandError("there is nothing to explain, because no log event of coord could be read", hint=hint)
    if question is not None and result.history is None:
        for found in (incidents, explainer.changes):
            found[:] = map(question.with_doubt, found)
        if not any(one.endswith(LATER_CHANGE) for one in unseen):
            unseen.append(LATER_CHANGE)
    notes = [*result.now, *([] if result.is_own else _counts(result.reader)), *explainer.notes]
    if settings.is_json:
        _show_json(settings.format, result, unseen)
        for note in (*unseen, *result.holders, *result.past, *notes):
            show_message(note)
        return
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    paragraphs = partial(report, width=width, has_evidence=line.on("verbose"))
    lines = [*map(printable, (*unseen, *result.holders)), ""] if unseen or result.holders else []
    lines += [*result.past, ""] if result.past else []
    lines += list(paragraphs(incidents)) or [_nothing(line, result, bool(unseen)), ""]
    if not line.on("verbose") and not _asked(line):
        lines += folded_changes(explainer.changes, width)
    elif explainer.changes:
        lines += ["Changes:", *paragraphs(explainer.changes)]
    if explainer.warnings:
        lines += (
            ["Warnings:", *paragraphs(explainer.warnings)] if line.on("verbose") else folded(explainer.warnings, width)
        )
    show(text_lines([*lines, *map(printable, notes)]))


def _explainer(times: _Times, question: Question | None) -> tuple[Explainer, LineReader]:
    explainer = Explainer(since_s=times[0], until_s=times[1], question=question)
    return explainer, LineReader(explainer.feed, time.time())


def _times(line: Parsed) -> _Times:
    since_s = line.given.get("since")
    until_s = line.given.get("until")
    if since_s is not None and until_s is not None and since_s > until_s:
        raise bad_arguments("--since is later than --until", "swap them")
    for flag, at_s in (("since", since_s), ("until", until_s)):
        if at_s is not None:
            show_message(understood(flag, round(at_s * 1000), time.time_ns() // 1_000_000))
    return since_s, None if until_s is None else end_of_second_ms(round(until_s * 1000)) / 1000


def _question(line: Parsed, namespace: str) -> Question | None:
    asked = _asked(line)
    if len(asked) > 1:
        raise bad_arguments(
            f"{' and '.join(f'--{about}' for about in asked)} cannot be used together",
            "run the command once for each of them",
        )
    for about, name in asked.items():
        if not name:
            raise bad_arguments(f"--{about} needs the name of a {about}", _HOW_TO_LIST[about])
    return next((Question(about, namespace + name) for about, name in asked.items()), None)


def _asked(line: Parsed) -> dict[str, str]:
    return {about: line.given[flag] for about, flag in _FLAGS.items() if flag in line.given}


def _with_key_as_question(line: Parsed) -> Parsed:
    """Treat `--key` as an alias of `--prefix`, unless it is meant as the global flag for a TLS key file."""
    if "key" not in line.given or "prefix" in line.given or _is_for_tls(line):
        return line
    given = dict(line.given)
    given["prefix"] = given.pop("key")
    return evolve(line, given=given)


def _is_for_tls(line: Parsed) -> bool:
    if "cert" in line.given or (os.environ.get("COORD_CERT") and not os.environ.get("COORD_KEY")):
        return True
    # Without --cert, the certificate may still come from a profile. So --key counts as a TLS key if it names a file
    # that contains a private key.
    with suppress(OSError, ValueError):
        if (path := Path(line.given["key"])).is_file():
            with path.open("rb") as file:
                return b"PRIVATE KEY" in file.read(_KEY_FILE_BYTES)
    return False


def _time_value(text: str) -> float:
    return parse_time_ms(text, time.time_ns() // 1_000_000) / 1000


def _logs_named(line: Parsed) -> list[str] | None:
    """Return the log files to read, or None if the events should be fetched from the running nodes."""
    if line.words:
        if "endpoints" in line.given:
            show_message("Warning: --endpoints is ignored, because log files were given")
        return list(line.words)
    return [STANDARD_INPUT] if "endpoints" not in line.given and _has_input() else None


def _has_input() -> bool:
    """Return True if standard input is a file or a pipe that has data.

    Being a pipe is not enough: ssh and other programs leave a pipe open on which nothing ever arrives.
    """
    try:
        mode = os.fstat(sys.stdin.fileno()).st_mode
    except OSError, ValueError:
        return False
    if not stat.S_ISFIFO(mode) and not stat.S_ISREG(mode):
        return False
    if not select.select([sys.stdin], [], [], _PIPE_WAIT_S)[0]:
        show_message(
            "Warning: no logs arrived on standard input, so the nodes are queried instead. To wait for the input, "
            "run 'coord explain -'"
        )
        return False
    return bool(cast(io.BufferedReader, sys.stdin.buffer).peek(1))


def _from_cluster(line: Parsed, settings: Settings, times: _Times, question: Question | None) -> _Report:
    import trio  # imported lazily, because explaining log files needs no event loop

    import coord
    from coord.cli.commands.monitoring.explain.key_history.answer import Logged, answer, leases_of
    from coord.cli.commands.monitoring.explain.key_history.live import ask_store
    from coord.cli.commands.monitoring.explain.key_history.search import Subject
    from coord.cli.commands.monitoring.explain.key_history.sentences import Wording
    from coord.cli.commands.monitoring.explain.log_sources.nodes import ask_nodes

    access: dict[str, Any] = settings.access | {"exactly_once": False}
    timeout_s = settings.command_timeout_s
    with cluster_errors():
        connect = partial(coord.connect, timeout=settings.dial_timeout_s, **access)
        asked = trio.run(ask_nodes, settings.endpoints, connect, timeout_s, _asked(line))
    words = None
    if question is not None:
        since_ms, until_ms = (0 if at_s is None else max(1, round(at_s * 1000)) for at_s in times)
        subject = Subject(question.about, os.fsencode(_asked(line)[question.about]), since_ms, until_ms)
        connect_sync = partial(coord.connect_sync, timeout=timeout_s, connect_timeout=settings.dial_timeout_s, **access)
        live = ask_store(asked.serving, connect_sync, subject, is_root=asked.own is None)
        if (found := live.found) is None:
            asked.unseen.insert(
                0, f"This report is based only on the logs, because the key history could not be read: {live.why_not}."
            )
        else:
            words = Wording(live.subject, os.fsencode(settings.namespace), found)
            revisions = frozenset(end.revision for end in found.ends)
            question = evolve(question, in_history=InHistory(revisions, leases_of(found), found.searched_after))
    explainer, reader = _explainer(times, question)
    explainer.present = asked.present
    for text in asked.lines:
        reader.take(text)
    incidents = explainer.incidents() if asked.own is None else list(filter(explainer.is_in_time, asked.own))
    result = _Report(explainer, reader, incidents, asked.unseen, asked.now, is_own=asked.own is not None)
    if words is not None and question is not None:
        of_leases = live.of_leases if result.is_own else list(filter(question.is_only_about_lease, incidents))
        of_name = [one for one in incidents if result.is_own or one not in of_leases]
        answered = answer(words, Logged(of_name, of_leases, explainer.faults), live.cluster)
        result.incidents = answered.incidents
        explainer.changes += answered.changes
        result.unseen = [*answered.unseen, *filter(question.outlasts_history, result.unseen)]
        losses = [loss for one in answered.incidents if one.facts for loss in one.facts.losses]
        words.found.past = words.found.past.with_losses(losses)
        result.holders = list(words.present())
        result.past = list(words.past())
        result.history = words.as_json()
    return result


def _counts(reader: LineReader) -> list[str]:
    counts = [(reader.cut, "truncated"), (reader.foreign, "unrecognized")]
    skipped = " and ".join(f"{count} {kind} line{'s' if count != 1 else ''}" for count, kind in counts if count)
    read = f"Read {reader.events} event{'s' if reader.events != 1 else ''}."
    return [f"{read} Skipped {skipped}." if skipped else read]


def _nothing(line: Parsed, result: _Report, has_gaps: bool) -> str:
    explainer = result.explainer
    reader = result.reader
    if result.is_own:
        return "No incidents that affected your user were found."
    if result.history is not None:
        return "No loss of this lock, service or key was found."
    if explainer.warnings:
        return "The logs show only the warnings below."
    if narrowed := [f"--{name}" for name in ("since", "until") if name in line.given] + [
        f"--{one}" for one in _asked(line)
    ]:
        return f"No incidents match {' and '.join(narrowed)}."
    return "No incidents were found, but the logs are incomplete." if has_gaps or reader.cut else "No incidents."


def _show_json(form: str, result: _Report, unseen: list[str]) -> None:
    explainer = result.explainer
    incidents = result.incidents
    if form == "jsonl":
        show(b"".join(document(incident.as_json()) for incident in incidents))
        for one in (*explainer.changes, *explainer.warnings):
            show_message(one.summary)
        return
    lists = {"incidents": incidents, "changes": explainer.changes, "warnings": explainer.warnings}
    objects = {name: [one.as_json() for one in found] for name, found in lists.items()}
    history = {} if result.history is None else {"history": result.history}
    show(document({"unseen": unseen, **objects, "now": [*result.holders, *result.now], **history}))


explain = Command(
    "explain",
    _explain,
    usage="[flags] [FILE…]",
    text="""
    Explain what went wrong in a cluster and why, what the impact was, and what to do next.

    The report begins with what the logs do not cover. Incidents follow. One line summarizes deliberate changes, but
    range deletes are shown in full. Another line lists the warnings that healthy clusters log too.

    Without a FILE, it asks all nodes for their recent events, and their current state. That needs no quorum. Nodes keep
    their recent events through restarts. A user without the role root learns only how its locks, instances and keys
    were lost, and how quotas and limits affected it.

    With --key, --lock or --service, it first asks the store who holds that name now, and how it was last released or
    lost. The logs then add the reason. Without a quorum, from files, and for the time before the last compaction, only
    the logs are used. --lock and --service also list the last holders or instances, including those at --until.

    --key is another name for --prefix. But it still names the key of a TLS certificate if --cert is given too, or if
    it is a file with a private key.

    A FILE is a log, a directory of logs, or - for standard input. Logs may be compressed and in any order, and one may
    be missing. Lines may be wrapped in the log formats of journald, Docker or Kubernetes. The messages of systemd about
    a node's exit are used too. Other lines are counted and skipped. If no event can be read, the command fails.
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
        Flag(
            "verbose",
            "Show each change and warning, and the log events behind each incident, with a column for each node.",
            short="v",
        ),
        Flag("since", f"Leave out incidents that ended before this time: {TIME_EXAMPLES}.", "", _time_value, "TIME"),
        Flag("until", "Leave out incidents that began after this time.", "", _time_value, "TIME"),
        Flag(
            "lock",
            "Show who holds or has lost this lock, election, job, group or queue.",
            "",
            text_value,
            "NAME",
            means="lock",
        ),
        Flag(
            "service",
            "Show the instances of this service, and how earlier instances were lost.",
            "",
            text_value,
            "NAME",
            means="service",
        ),
        Flag(
            "prefix", "Show who last changed or deleted this key, or the keys with this prefix.", "", text_value, "KEY"
        ),
    ),
    reread=_with_key_as_question,
)
