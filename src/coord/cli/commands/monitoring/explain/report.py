"""Formats incidents for the terminal: a paragraph for each, and a table of its log events with a column per node."""

from __future__ import annotations

import textwrap
from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, tzinfo
from itertools import groupby, zip_longest
from typing import Final

from coord.explain.event import listed
from coord.explain.facts import Actor
from coord.explain.incident import Incident
from coord.observe.event_spec import parse_time
from coord.text.printable import pad, printable, width_of

_INDENT: Final = " " * len("14:02:07 ")
_TIME_COLUMNS: Final = len("14:02:07.123")
_LANE_COLUMNS_MIN: Final = 20
_LANE_COLUMNS_MAX: Final = 48
_BAR: Final = " │ "
_FIELDS: Final = ("event", "operation", "client", "user", "peer")
WIDTH_DEFAULT: Final = 120


def paragraph(incident: Incident, width: int | None = None, zone: tzinfo | None = None) -> list[str]:
    """Format an incident's time, summary and advice. Without a `width`, they are on one line, which suits `grep`."""
    return _wrapped(f"{_moment(incident.began_s, zone):%H:%M:%S} {incident.summary} {incident.advice}", width)


def folded(warnings: Sequence[Incident], width: int | None) -> list[str]:
    """Collapse the warnings into one wrapped sentence that lists their event names."""
    names = {str(line.get("condition", line["event"])) for one in warnings for line in one.evidence}
    return _wrapped(f"Warnings: {', '.join(sorted(names))}. --verbose shows them.", width)


def folded_changes(changes: Sequence[Incident], width: int | None) -> list[str]:
    """Collapse routine changes into one sentence, followed by the important changes in full.

    The sentence names every kind of operation, because any of them can be the cause that the reader is looking for.
    """
    shown = [one for one in changes if _stays_visible(one)]
    authors: dict[str, list[str]] = defaultdict(list)
    for kind, author in (_kind_and_author(one) for one in changes if not _stays_visible(one)):
        authors[kind].append(author)
    kinds: dict[str, list[str]] = defaultdict(list)
    for kind, names in authors.items():
        by = f" by {listed(filter(None, names))}" if any(names) else ""
        kinds[by].append(kind if len(names) == 1 else f"{kind} ({len(names)})")
    if kinds:
        said = "; ".join(", ".join(some) + by for by, some in kinds.items())
        heading = _wrapped(f"Changes: {said}. --verbose shows them.", width)
    else:
        heading = ["Changes:"] if shown else []
    return [*heading, *report(shown, width, has_evidence=False)]


def _stays_visible(change: Incident) -> bool:
    """Return True if `coord explain` must show a change to the cluster in full, not just count it in a summary.

    A range delete or a revert may have been a mistake, and a new member that has not joined yet still needs attention.
    """
    return change.kind.startswith("keys_") or (change.kind == "member_added" and change.ended_s is None)


def _kind_and_author(change: Incident) -> tuple[str, str]:
    if change.kind != "action" or not change.evidence:
        return "cluster version changed" if change.kind == "cluster_version" else change.kind.replace("_", " "), ""
    event, operation, *who = (str(change.evidence[0].get(name) or "") for name in _FIELDS)
    # Log events for a client's action are named "client.<subject>.<verb>". Drop the first word, so that
    # "client.history.compacted" is shown as "history compacted".
    kind = operation or " ".join(event.split(".")[1:])
    # An operator's request may have failed. The line about a closed connection names its client, and not the operator.
    kind += " requested" if event == "client.order.ended" else ""
    return kind, "" if event == "client.connection.ended" else str(Actor(*Actor(*who).program))


def _wrapped(text: str, width: int | None) -> list[str]:
    text = printable(text).rstrip()
    if width is None:
        return [text]
    return textwrap.wrap(text, width, subsequent_indent=_INDENT, break_long_words=False, break_on_hyphens=False)


def report(incidents: Sequence[Incident], width: int | None, *, has_evidence: bool) -> Iterator[str]:
    """Yield the lines for all incidents, under their dates. The times are local, as those of `--since` are."""
    for day, of_day in groupby(incidents, lambda incident: f"{_moment(incident.began_s):%Y-%m-%d (%Z)}"):
        yield day
        for incident in of_day:
            yield from paragraph(incident, width)
            if has_evidence and incident.evidence:
                yield ""
                yield from lanes(incident, width or WIDTH_DEFAULT)
            yield ""


def lanes(incident: Incident, width: int) -> Iterator[str]:
    """Yield a table of an incident's log events, with one row per event and one column per node."""
    nodes = sorted({str(event["node"]) for event in incident.evidence})
    lane = (width - _TIME_COLUMNS) // len(nodes) - len(_BAR)
    lane = max(_LANE_COLUMNS_MIN, min(_LANE_COLUMNS_MAX, lane))

    def rows(time: str, texts: Sequence[str]) -> Iterator[str]:
        # textwrap counts characters, but wide characters such as Chinese take two columns. Wrap such text at half the
        # width.
        parts = (textwrap.wrap(one, lane if width_of(one) == len(one) else lane // 2) for one in map(printable, texts))
        for cells in zip_longest([time], *parts, fillvalue=""):
            yield _BAR.join([cells[0].ljust(_TIME_COLUMNS), *(pad(cell, lane) for cell in cells[1:])]).rstrip()

    yield from rows("", nodes)
    yield "─┼─".join(["─" * _TIME_COLUMNS, *["─" * lane] * len(nodes)])
    for event in incident.evidence:
        texts = [str(event["says"]) if node == event["node"] else "" for node in nodes]
        yield from rows(f"{_moment(parse_time(event['at']) or 0):%H:%M:%S.%f}"[:_TIME_COLUMNS], texts)


def _moment(time_s: float, zone: tzinfo | None = None) -> datetime:
    return datetime.fromtimestamp(time_s, UTC).astimezone(zone)
