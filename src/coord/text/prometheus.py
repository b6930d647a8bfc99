"""Writes Prometheus' text format (0.0.4), for nodes and for the mirror.

The usual library would cost an idle node a sixth of its memory.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

Series = list[tuple[str, Any]]
"""The time series of one metric family, each as a pair of its formatted labels and its value."""


def family_lines(name: str, kind: str, meaning: str, series: Series) -> Iterator[str]:
    """Yield the text of one metric family. The values of a histogram have `bounds`, `counts` and `sum`."""
    yield f"# HELP {name} {meaning}\n# TYPE {name} {kind}\n"
    for labels, value in series:
        braces = f"{{{labels}}}" if labels else ""
        if kind == "histogram":
            below = 0
            before = f"{labels}," if labels else ""
            for bound, count in zip((*map("{:g}".format, value.bounds), "+Inf"), value.counts, strict=True):
                below += count
                yield f'{name}_bucket{{{before}le="{bound}"}} {below}\n'
            yield f"{name}_sum{braces} {value.sum:.9g}\n{name}_count{braces} {below}\n"
        else:
            yield f"{name}{braces} {value}\n"


def single_value(name: str, kind: str, meaning: str, value: float) -> str:
    """Return the text of a counter or a gauge that has no labels."""
    return "".join(family_lines(name, kind, meaning, [("", value)]))


def escape_label(text: str) -> str:
    """Escape the value of a label, which goes between double quotes."""
    return text.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")
