"""Combines the ratios of a benchmark that was run more than once."""

from __future__ import annotations

import re
from collections.abc import Sequence
from statistics import fmean
from typing import Final

from .markdown import cells_of, table

_AGREE_WITHIN: Final = 1.1
_RATIO: Final = re.compile(r"([\d.]+) \(([\d.]+)–([\d.]+)\)")


def ratio_of_runs(runs: Sequence[tuple[float, ...]]) -> str:
    """Return the mean of the runs' medians, or their range if they differ by more than a tenth.

    Each run is the median, the least and the most of its pairs. The spread is that of the pairs of all runs.
    """
    medians, leasts, mosts = zip(*runs, strict=True)
    low = min(medians)
    high = max(medians)
    text = f"{low:.2f} to {high:.2f}" if high > _AGREE_WITHIN * low else f"{fmean(medians):.2f}"
    least = f"{min(leasts):.2f}"
    most = f"{max(mosts):.2f}"
    return f"{text} ({least}–{most})" if least != most else text


def merged_tables(tables: Sequence[str]) -> str:
    """Return one table for the tables of ratios that the runs have printed."""
    if len(tables) == 1:
        return tables[0]

    def merged(cells: Sequence[str]) -> str:
        ratios = [tuple(map(float, found.groups())) for cell in cells if (found := _RATIO.fullmatch(cell))]
        return ratio_of_runs(ratios) if ratios else cells[0]

    runs = map(cells_of, tables)
    head, _, *rows = ([merged(cells) for cells in zip(*lines, strict=True)] for lines in zip(*runs, strict=True))
    return table(head, rows)
