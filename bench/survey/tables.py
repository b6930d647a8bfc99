"""The survey's results as tables of Markdown."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from survey.sample import COORD, EARLIER, Sample

NOISE_S = 0.001
"""Shorter times count as this long in ratios."""
NONE = "–"

_BySide = dict[str, list[Sample]]
"""The samples of one line on each side, by rising size."""


def of_today(samples: list[Sample]) -> str:
    """Return each line's costs, its growth, and its ratios to the cheapest peer."""
    heading = "line", "n", "CPU s", "growth", "client s", "nodes s", "requests", "MB", "wall s"
    of_peer = "peer", "× peer", "rate ÷ peer"
    lines = []
    for name, by_side, large in _lines(samples):
        ours = by_side[COORD]
        peers = [one for side in by_side.keys() - {COORD, EARLIER} for one in by_side[side] if one.size == large.size]
        best = min(peers, key=lambda one: one.cpu_s, default=None)
        lines.append(
            (
                *(name, ", ".join(str(one.size) for one in ours), ", ".join(f"{one.cpu_s:.3f}" for one in ours)),
                *(_growth(ours), f"{large.client_s:.3f}", f"{large.server_s:.3f}"),
                *(f"{large.requests:.0f}", f"{large.sent_mb:.1f}", ", ".join(f"{one.wall_s:.1f}" for one in ours)),
                f"{best.side} {best.client_s:.3f} + {best.server_s:.3f}" if best else NONE,
                _ratio(large, best) if best else NONE,
                f"{max(best.wall_s, NOISE_S) / max(large.wall_s, NOISE_S):.2f}" if best else NONE,
            )
        )
    return _table(heading + of_peer, lines)


def before_and_after(samples: list[Sample]) -> str:
    """Return the costs of each line with the earlier commit and with today's."""
    heading = "line", "n", "CPU s", "after ÷ before", "growth", "nodes s", "requests", "MB", "wall s"
    lines = []
    for name, by_side, after in _lines(samples):
        before = next((one for one in by_side.get(EARLIER, []) if one.size == after.size), None)
        if before is None:
            lines.append((name, str(after.size), f"{NONE} → {after.cpu_s:.3f}", *[NONE] * 6))
            continue
        lines.append(
            (
                *(name, str(after.size), f"{before.cpu_s:.3f} → {after.cpu_s:.3f}", _ratio(after, before)),
                f"{_growth(by_side[EARLIER])} → {_growth(by_side[COORD])}",
                f"{before.server_s:.2f} → {after.server_s:.2f}",
                f"{before.requests:.0f} → {after.requests:.0f}",
                f"{before.sent_mb:.1f} → {after.sent_mb:.1f}",
                f"{before.wall_s:.1f} → {after.wall_s:.1f}",
            )
        )
    return _table(heading, lines)


def _lines(samples: list[Sample]) -> Iterator[tuple[str, _BySide, Sample]]:
    """Yield each line that today's coord has run: its name, all its samples, and today's with the largest size."""
    lines: dict[str, _BySide] = {f"{one.row}: {one.line}": {} for one in samples if one.side == COORD}
    for one in sorted(samples, key=lambda one: one.size):
        lines.get(f"{one.row}: {one.line}", {}).setdefault(one.side, []).append(one)
    for name, by_side in lines.items():
        yield name, by_side, by_side[COORD][-1]


def _times(sample: Sample, other: Sample) -> float:
    return max(sample.cpu_s, NOISE_S) / max(other.cpu_s, NOISE_S)


def _ratio(sample: Sample, other: Sample) -> str:
    return f"{_times(sample, other):.2f}"


def _growth(samples: list[Sample]) -> str:
    """Return the exponent of the CPU time between the two sizes: 0 is constant, 1 linear, and 2 quadratic."""
    small, large = samples[0], samples[-1]
    return NONE if small.size == large.size else f"{math.log(_times(large, small), large.size / small.size):z.1f}"


def _table(heading: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    widths = [max(3, *map(len, column)) for column in zip(heading, *lines, strict=True)]

    def shown(cells: Sequence[str]) -> str:
        return f"| {' | '.join([cells[0].ljust(widths[0]), *map(str.rjust, cells[1:], widths[1:])])} |"

    rule = ["-" * widths[0], *(f"{'-' * (width - 1)}:" for width in widths[1:])]
    return "\n".join(map(shown, [heading, rule, *lines]))
