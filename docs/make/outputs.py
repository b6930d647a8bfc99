"""Makes tables for the manual of what the benchmarks have printed."""

from __future__ import annotations

import re
from statistics import median
from typing import Final

from .markdown import cells_of, table

_NO_PEER: Final = "–"


def as_table(name: str, output: list[str]) -> str:
    """Return the table of a benchmark of `bench/record.py`."""
    return _TABLES.get(name, _first_table)("\n".join(output))


def _found(pattern: str, text: str) -> list[tuple[str, ...]]:
    """Return the groups of each line that matches. An empty table would hide that a benchmark's output has changed."""
    if found := [line.groups() for line in re.finditer(f"^ *{pattern}$", text, re.MULTILINE)]:
        return found
    raise ValueError(f"no line of this output matches {pattern}:\n{text}")


def _whole(number: str | float) -> str:
    return f"{float(number):,.0f}".replace(",", " ")


def _first_table(text: str) -> str:
    return _found(r"(\|.*(?:\n\|.*)+)", text)[0][0]


def _rolling(text: str) -> str:
    head = "round", "node", "pause", "until it is ready", "lost", "of unknown outcome", "refused"
    rows = [
        (number, node, f"{_whole(gap_ms)} ms", f"{_whole(back_ms)} ms", *counts)
        for node, number, gap_ms, back_ms, *counts in _found(r"rolling +(\w+)" + r" +(\d+)" * 6, text)
    ]
    return table(head, rows)


def _spread_reads(text: str) -> str:
    figures = {
        "gets": ("gets", "/s"),
        "busiest": ("CPU time for a get, at the busiest member", " µs"),
        "all members": ("the same at all members together", " µs"),
        "client": ("the same at the client", " µs"),
    }
    pairs = _found("; ".join(rf"{name} (\d+), (\d+)" for name in figures), text)
    medians = [_whole(median(map(int, column))) for column in zip(*pairs, strict=True)]
    (ratios,) = _found("median ratios: " + "; ".join(rf"{name} ([\d.]+)" for name in figures), text)
    rows = [
        (what, alone + unit, spread + unit, ratio)
        for (what, unit), alone, spread, ratio in zip(
            figures.values(), medians[::2], medians[1::2], ratios, strict=True
        )
    ]
    return table(("what", "only from the leader", "spread", "ratio"), rows)


def _commands(text: str) -> str:
    rows = [(f"`coord {command}`", f"{_whole(ms)} ms") for command, ms in _found(r"(.+?) +checkout (\d+).*", text)]
    return table(("command", "CPU time"), rows)


def _dns_queries(text: str) -> str:
    query = r" \| +(\d+) (\w+) in (\d+): ([\d.]+) ms"
    rows = []
    for instances, *cells, change_ms in _found(rf"(\d+) instances{query * 3} \| a change: ([\d.]+) ms", text):
        answers = [f"{ms} ms for {count} records" for count, ms in zip(cells[::4], cells[3::4], strict=True)]
        rows.append((_whole(instances), *answers, f"{change_ms} ms"))
    queries = [f"{kind}, in {_whole(size)} bytes" for kind, size in zip(cells[1::4], cells[2::4], strict=True)]
    return table(("instances", *queries, "a change"), rows)


def _neighbour(text: str) -> str:
    # The rates themselves are left out, because they would be a second and shorter measurement of the row `lock`.
    head = "the second team", "server", "kept (least–most)", "p99 beside it", "errors"
    line = r"(grpc-)?(\w+) +(\w+) +\d+ +\d+ +(\d+)% +(\d+)% to (\d+)% +([\d.]+) +(\d+)"
    rows = [
        (
            f"{load}, by etcd's client" if by_grpc else load,
            server,
            f"{kept} % ({least}–{most})",
            f"{p99_ms} ms",
            errors,
        )
        for by_grpc, load, server, kept, least, most, p99_ms, errors in _found(line, text)
    ]
    return table(head, rows)


def _wide(text: str) -> str:
    """Return each row of the survey in which a peer is cheaper, with its worst line."""
    heading, _, *lines = cells_of(_first_table(text))
    compared: dict[str, list[dict[str, str]]] = {}
    for cells in lines:
        line = dict(zip(heading, cells, strict=True))
        name, _, line["line"] = line["line"].partition(": ")
        if line["peer"] != _NO_PEER:
            compared.setdefault(name, []).append(line)
    rows = []
    for name, of_row in compared.items():
        if behind := [line for line in of_row if float(line["× peer"]) > 1]:
            worst = max(behind, key=lambda line: float(line["× peer"]))
            size, cpu_s = (worst[column].split(", ")[-1] for column in ("n", "CPU s"))
            shown = worst["line"], _whole(size), f"{cpu_s} s", worst["peer"].split()[0], worst["× peer"]
            rows.append((f"`{name}`", f"{len(behind)} of {len(of_row)}", *shown))
    return table(("row", "lines behind", "the worst line", "n", "CPU time", "cheapest peer", "× peer"), rows)


_TABLES: Final = {
    "rolling": _rolling,
    "spread_reads": _spread_reads,
    "commands": _commands,
    "dns_queries": _dns_queries,
    "neighbour": _neighbour,
    "wide": _wide,
}
