"""What a person at a terminal sees without `-w`: the `simple` format, with headings for lists and coloured states."""

# ruff: noqa: D102  # `Printer` documents the methods
from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator, Sequence
from typing import Final

from coord.cli.output import rows
from coord.cli.output.printer import EndpointHash, EndpointStatus, Report, ServiceUpdate, text_lines
from coord.cli.output.simple import SimplePrinter
from coord.cli.output.table import align
from coord.cli.terminal import CHANGE_TONES, Tone, toned
from coord.client import responses as r
from coord.text.printable import width_of

_STATES: Final[dict[str, dict[str, Tone]]] = {
    "change": CHANGE_TONES,
    "health": {"healthy": "good", "unhealthy": "bad"},
    "is leader": {"true": "good"},
    "is learner": {"true": "warning"},
    "release": {"down": "bad"},
    "status": {"unstarted": "warning", "succeeded": "good", "lost": "warning", "failed": "bad"},
}
"""For each column that holds a state, the states that get a colour. A cell may go on after a comma."""
_FAULTS: Final = ("error", "errors", "problem")
"""The columns in which any text is bad news."""
_SPLIT_ROWS_MAX: Final = 9
"""A longer table is not split, because a reader could no longer see all parts of a row at once."""


class ScreenPrinter(SimplePrinter):
    """Prints each list as a table without a frame, which would not fit most terminals."""

    def member_list(self, response: r.MemberListResponse) -> bytes:
        return _table(rows.MEMBER_HEADER, rows.member_rows(response))

    def health(self, healths: Sequence[r.Health]) -> bytes:
        body = [
            (one.endpoint, "healthy" if one.is_healthy else "unhealthy", rows.took(one), one.error) for one in healths
        ]
        return _table(rows.HEALTH_HEADER, body)

    def status(self, statuses: Sequence[EndpointStatus]) -> bytes:
        return _table(rows.STATUS_HEADER, rows.status_rows(statuses))

    def hash_kv(self, hashes: Sequence[EndpointHash]) -> bytes:
        return _table(rows.HASH_HEADER, rows.hash_rows(hashes))

    def instances(self, update: ServiceUpdate) -> bytes:
        return _table(rows.INSTANCE_HEADER, rows.instance_rows(update.instances))

    def report(self, report: Report) -> bytes:
        return _table(report.columns, report.rows) + text_lines(report.words)


def _table(header: Sequence[str], body: Sequence[rows.Row]) -> bytes:
    if not body:
        return b""
    can_split = len(body) <= _SPLIT_ROWS_MAX and len({row[0] for row in body}) == len(body)
    parts = _split(header, body) if can_split else [range(len(header))]
    texts = []
    for places in parts:
        titles, *lines = align(*_columns(header, body, places), paint=_painted)
        texts.append("".join(f"{line}\n" for line in (toned(titles, "strong", sys.stdout), *lines)))
    return "\n".join(texts).encode()


def _split(header: Sequence[str], body: Sequence[rows.Row]) -> Iterator[Sequence[int]]:
    """Divide the columns among tables that fit the terminal. Each begins with the first column, which names the row."""
    columns = shutil.get_terminal_size().columns
    places = [0]
    for place in range(1, len(header)):
        is_too_wide = max(map(width_of, align(*_columns(header, body, [*places, place])))) > columns
        if is_too_wide and not any(row[place] for row in body):
            continue
        if is_too_wide and len(places) > 1:
            yield places
            places = [0]
        places.append(place)
    yield places


def _columns(
    header: Sequence[str], body: Sequence[rows.Row], places: Sequence[int]
) -> tuple[list[str], list[rows.Row]]:
    return [header[place] for place in places], [[row[place] for place in places] for row in body]


def _painted(title: str, cell: str) -> str:
    title = title.lower()
    tone = "bad" if title in _FAULTS else _STATES.get(title, {}).get(cell.partition(",")[0])
    return toned(cell, tone, sys.stdout) if tone and cell else cell
