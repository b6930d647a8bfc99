"""Lays out all tables: in plain columns, or in a frame. A title that begins with `>` marks a column of numbers.

The frame copies that of etcdctl byte for byte, with its wrapping and alignment, which no Python library does.
"""

# ruff: noqa: D102  # `Printer` documents the methods
from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from itertools import zip_longest
from typing import Final

from coord.cli.output import rows
from coord.cli.output.printer import EndpointHash, EndpointStatus, Report, ServiceUpdate, text_lines
from coord.client import responses as r
from coord.text.printable import pad, printable, width_of

_WRAP_CHARS: Final = 30
_PADDED_COLUMNS_MAX: Final = 120
"""In tables without a frame, columns are padded to at most this width. A longer cell pushes the rest of its own row to
the right, instead of widening the column for all rows."""


class TablePrinter:
    """Prints rows in a frame, aligned to the right."""

    def member_list(self, response: r.MemberListResponse) -> bytes:
        return render(rows.MEMBER_HEADER, rows.member_rows(response))

    def health(self, healths: Sequence[r.Health]) -> bytes:
        return render(rows.HEALTH_HEADER, rows.health_rows(healths))

    def status(self, statuses: Sequence[EndpointStatus]) -> bytes:
        return render(rows.STATUS_HEADER, rows.status_rows(statuses))

    def hash_kv(self, hashes: Sequence[EndpointHash]) -> bytes:
        return render(rows.HASH_HEADER, rows.hash_rows(hashes))

    def instances(self, update: ServiceUpdate) -> bytes:
        return render(rows.INSTANCE_HEADER, rows.instance_rows(update.instances))

    def changes(self, update: ServiceUpdate) -> bytes:
        return self.instances(update)

    def report(self, report: Report) -> bytes:
        table = render(report.columns, report.rows) if report.rows else b""
        return table + text_lines(report.words)


def render(header: Sequence[str], body: Sequence[rows.Row]) -> bytes:
    """Return the table; cells longer than thirty characters are wrapped between words."""
    titles = [title.lstrip(">").upper() for title in header]
    wrapped = [[_wrap(printable(cell)) for cell in row] for row in body]
    lines = [line for row in wrapped for line in zip_longest(*row, fillvalue="")]
    widths = _widths([titles, *lines])
    ruler = "+" + "+".join("-" * (width + 2) for width in widths) + "+"
    head = _line([f"{title:^{width}}" for title, width in zip(titles, widths, strict=True)])
    cells = ([pad(cell, width, is_right=True) for cell, width in zip(line, widths, strict=True)] for line in lines)
    return text_lines([ruler, head, ruler, *map(_line, cells), ruler])


def align(
    header: Sequence[str],
    body: Sequence[rows.Row],
    *,
    columns: int = sys.maxsize,
    paint: Callable[[str, str], str] | None = None,
) -> list[str]:
    """Return the lines of a table without a frame. Columns that do not fit a terminal `columns` wide are dropped.

    `paint` gets the title of a column and the escaped text of one of its cells, and may add a colour to that text.
    """
    lines = [[title.lstrip(">").upper() for title in header], *([printable(cell) for cell in row] for row in body)]
    texts = [""] * len(lines)
    used = 0
    for place, width in enumerate(_widths(lines)):
        width = min(width, _PADDED_COLUMNS_MAX)
        is_number = header[place].startswith(">")
        # A truncated number would read as a wrong number, so a numeric column is dropped unless it fits entirely. A
        # text column is kept if its first 8 characters fit.
        if place and used + (width if is_number else min(width, 8)) > columns:
            break
        cells = [pad(one[place], width, is_right=is_number) for one in lines]
        if paint:
            for number, one in enumerate(lines[1:], 1):
                cells[number] = cells[number].replace(one[place], paint(header[place], one[place]), 1)
        texts = [f"{text}{cell}  " for text, cell in zip(texts, cells, strict=True)]
        used += width + 2
    return [text.rstrip() for text in texts] if body else []


def _widths(lines: Sequence[rows.Row]) -> list[int]:
    return [max(map(width_of, column)) for column in zip(*lines, strict=True)]


def _line(cells: Sequence[str]) -> str:
    return "|" + "|".join(f" {cell} " for cell in cells) + "|"


def _wrap(cell: str) -> list[str]:
    if width_of(cell) <= _WRAP_CHARS:
        return [cell]
    lines: list[str] = []
    for word in cell.split(" "):
        if lines and width_of(lines[-1]) + 1 + width_of(word) <= _WRAP_CHARS:
            lines[-1] += " " + word
        else:
            lines.append(word)
    return lines
