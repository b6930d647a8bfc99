"""Draws the results of `bench/curves.py` as SVG. Each curve has one plot of its speed and one of its cost."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pygal
from attrs import frozen
from pygal.style import Style

GREY = "#808080"
FAINT = "#80808040"
"""Colours that are readable on light and dark pages, and so are the two lines."""
STYLE = Style(
    background="transparent",
    plot_background="transparent",
    foreground=GREY,
    foreground_strong=GREY,
    foreground_subtle=GREY,
    guide_stroke_color=FAINT,
    major_guide_stroke_color=FAINT,
    guide_stroke_dasharray="0",
    major_guide_stroke_dasharray="0",
    colors=("#3b82f6", "#f97316"),
    font_family="sans-serif",
    label_font_size=13,
    major_label_font_size=13,
    legend_font_size=14,
    title_font_size=16,
)
WIDTH = 640
HEIGHT = 380
AXES = {
    "clients": "callers on up to 10 connections, three nodes",
    "keys": "keys, three nodes, 1 000 callers",
    "members": "nodes, 1 000 callers",
    "values": "bytes of a value, three nodes",
    "log": "puts in the log of a node that starts again",
}


@frozen
class Figure:
    """One figure of each point."""

    name: str
    title: str
    curves: Sequence[str]


FIGURES = (
    Figure("ops_per_s", "operations a second", ("clients", "keys", "members", "values")),
    Figure("p99_ms", "p99, ms", ("clients", "keys", "members", "values")),
    Figure("mb_per_s", "MB a second", ("values",)),
    Figure("recovery_s", "seconds to the first read", ("log",)),
)


def draw(curve: str, points: Sequence[Mapping[str, Any]], directory: Path) -> Iterator[Path]:
    """Draw the results, and yield each file."""
    directory.mkdir(parents=True, exist_ok=True)
    for figure in FIGURES:
        if curve in figure.curves:
            path = directory / f"{curve}-{figure.name.replace('_', '-')}.svg"
            path.write_bytes(plot(curve, figure, points))
            yield path


def plot(curve: str, figure: Figure, points: Sequence[Mapping[str, Any]]) -> bytes:
    """Draw one figure of a curve. The measured values grow by about equal factors, so they have equal distances."""
    places = sorted({point["x"] for point in points})
    labels = ticks([point[figure.name] for point in points])
    chart = pygal.Line(
        style=STYLE,
        width=WIDTH,
        height=HEIGHT,
        title=figure.title,
        x_title=AXES[curve],
        x_labels=[spaced(place) for place in places],
        logarithmic=True,
        show_legend=len({point["mode"] for point in points}) > 1,
        legend_at_bottom=True,
        stroke_style={"width": 2},
        y_labels=labels,
        # pygal leaves out a label at the very top.
        range=(labels[0], labels[-1] * 1.001),
        value_formatter=spaced,
        margin_right=36,
        js=(),
    )
    for mode in dict.fromkeys(point["mode"] for point in points):
        found = {point["x"]: point[figure.name] for point in points if point["mode"] == mode}
        chart.add(mode, [found.get(place) for place in places])
    drawn: bytes = chart.render()
    return drawn


def ticks(values: Sequence[float]) -> list[float]:
    """Return 1, 2 and 5 times the powers of ten, from below the values to above them."""
    lowest = math.floor(math.log10(min(values)))
    highest = math.ceil(math.log10(max(values)))
    steps = [step * 10.0**power for power in range(lowest, highest + 1) for step in (1, 2, 5)]
    first = max(step for step in steps if step <= min(values))
    last = min(step for step in steps if step >= max(values))
    return [step for step in steps if first <= step <= last]


def spaced(number: float) -> str:
    """Format a number with separators."""
    return f"{number:,.10g}".replace(",", "\N{NO-BREAK SPACE}")
