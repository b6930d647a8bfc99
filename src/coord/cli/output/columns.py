"""Prints a list for people: in aligned columns, in a frame, or as JSON."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from coord.cli.output.printer import text_lines
from coord.cli.output.table import render
from coord.printable import printable
from coord.tools.errors import EXIT_FEATURE, CommandError


def check_format(form: str) -> None:
    """Raise `CommandError` unless `listing` knows the format. Call it before the request is sent."""
    if form not in ("simple", "json", "table"):
        hint = "--write-out takes one of simple, json, table here"
        raise CommandError(f"{form} not supported as output format", status=EXIT_FEATURE, hint=hint)


def show_size(size_bytes: float) -> str:
    """Return a size with its unit."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size_bytes < 1024 or unit == "GiB":
            break
        size_bytes /= 1024
    return f"{size_bytes:.{0 if unit == 'B' else 1}f} {unit}"


def listing(
    form: str,
    header: Sequence[str],
    rows: Sequence[Sequence[str]],
    texts: int,
    words: Sequence[str],
    whole: Mapping[str, Any],
) -> bytes:
    """Return `rows` and then `words`, or `whole` as JSON. The columns after the first `texts` are numbers."""
    if form == "json":
        return json.dumps(whole, separators=(",", ":")).encode() + b"\n"
    if not rows:
        return text_lines(words)
    if form == "table":
        return render(header, rows) + text_lines(words)
    lines = [[title.upper() for title in header], *([printable(cell) for cell in row] for row in rows)]
    widths = [min(max(map(len, column)), 60) for column in zip(*lines, strict=True)]
    aligns = [str.ljust if place < texts else str.rjust for place in range(len(header))]
    cells = ([align(cell, width) for align, cell, width in zip(aligns, line, widths, strict=True)] for line in lines)
    return text_lines([*map("  ".join, cells), *words])
