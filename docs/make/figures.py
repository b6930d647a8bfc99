"""Writes the figures of `bench/results.json` into the pages that quote them, between two comments."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Any, Final

from .markdown import table
from .outputs import as_table
from .repeats import merged_tables, ratio_of_runs

_Row = list[dict[str, Any]]
"""One row of the comparison with etcd, as each run has measured it."""
_RESULTS: Final = Path(__file__).parents[2] / "bench" / "results.json"
_BLOCK: Final = re.compile(r"(<!-- figures: (\w+) -->\n).*?(<!-- end of figures -->)", re.DOTALL)
_SPACE_IN_FIGURE: Final = re.compile(r"(?<=\d) (?=\d{3}\b|(?:[mµ]?s|[KMG]iB|kB|bytes|%)(?!\w))")
_ROWS: Final = {
    "memory": "peak of the three nodes while 100 000 keys are put",
    "idle": "CPU time without clients, after those puts",
    "idle-hash-check": "the same while only coord's members compare their states",
    "put-1-1": "puts: 1 connection, 1 caller",
    "put-100-100": "puts: 100 connections, 100 callers",
    "put-100-1000": "puts: 100 connections, 1 000 callers",
    "put-10-1000": "puts: 10 connections, 1 000 callers",
    "put-slow-disk": "as `put-1-1`, and each sync takes 2 ms longer",
    "get-1-1": "gets: 1 connection, 1 caller",
    "get-100-100": "gets: 100 connections, 100 callers",
    "get-100-1000": "gets: 100 connections, 1 000 callers",
    "get-10-1000": "gets: 10 connections, 1 000 callers",
    "lock": "lock and unlock, while nobody else wants the lock",
    "lock-slow-disk": "as `lock`, and each sync takes 2 ms longer",
    "lock-secure": "as `lock`, with TLS and a user",
    "lock-background": "as `lock`, with a release in the background",
    "transfer": "two locks, two reads and one fenced transaction",
    "handoff": "20 contenders on one connection take a lock in turn",
    "watch": "events: 100 watchers on one connection see the puts of 10 callers",
    "hung-leader": "the leader hangs: the longest time without an acknowledged write",
    "failover": "the same if the leader is killed",
    "grpc-put-1-1": "as `put-1-1`",
    "grpc-put-100-100": "as `put-100-100`",
    "grpc-put-10-1000": "as `put-10-1000`",
    "grpc-get-1-1": "as `get-1-1`",
    "grpc-get-100-100": "as `get-100-100`",
    "grpc-get-10-1000": "as `get-10-1000`",
    "grpc-lock-any": "as `lock`, by a `Mutex` whose client knows all three members",
    "grpc-watch": "as `watch`",
    "k8s-list": "lists of 10 000 objects of 2 to 10 kB",
    "k8s-list-writer": "the same while a writer changes those objects",
    "keys-only": "lists of only their keys",
    "keys-only-writer": "the same beside that writer",
    "k8s-pages": "lists of 100 000 small keys in pages of 500, beside a writer",
    "idle-clients": "CPU time for {clients} clients, each with a session and a watch",
    "k8s-create": "30 callers create objects of 2 to 10 kB",
}
"""What is done in each row of the comparison with etcd, in the order of the table."""
_HEADLINES: Final = {
    "put-10-1000": "puts by 1 000 callers",
    "put-1-1": "puts by one caller",
    "lock": "lock and unlock, uncontended",
    "failover": "pause of writes when the leader is killed",
}
"""The rows that the README shows."""


def page(path: Path) -> str:
    """Return a page with current figures. A block names a benchmark of `bench/record.py`, or a table of this module."""
    results = json.loads(_RESULTS.read_text(encoding="utf-8"))

    def block(name: str) -> str:
        if name in _TABLES:
            text = _TABLES[name](results)
        else:
            tables = [as_table(name, run["output"]) for run in _runs(results[name])]
            text = f"{merged_tables(tables)}\n\n{_source(name, results[name])}"
        # A browser would break 16 284/s in a narrow column, and it would read as 284/s.
        return _SPACE_IN_FIGURE.sub("\N{NO-BREAK SPACE}", text)

    return _BLOCK.sub(lambda found: f"{found[1]}\n{block(found[2])}\n\n{found[3]}", path.read_text(encoding="utf-8"))


def _runs(result: dict[str, Any]) -> list[dict[str, Any]]:
    return [result, result["second_run"]] if "second_run" in result else [result]


def _rows(result: dict[str, Any]) -> dict[str, _Row]:
    rows: dict[str, _Row] = {}
    for run in _runs(result):
        for row in run["rows"]:
            rows.setdefault(row["row"], []).append(row)
    return rows


def _comparison(benchmark: str, results: dict[str, Any]) -> str:
    result = results[benchmark]
    rows = _rows(result)
    of_both = (f"{figure}: etcd, coord" for figure in ("p99 ms", "CPU ms", "sync ms"))
    head = "row", "what is done", "etcd", "coord", "ratio (least–most)", *of_both
    lines = [
        (
            f"`{name}`",
            _ROWS[name].format(clients=f"{rows[name][0]['clients']:,}".replace(",", " ")),
            *(_value(rows[name], side) for side in ("etcd", "coord")),
            _ratio(rows[name]),
            _of_both(rows[name], "p99_ms", 1) if rows[name][0]["unit"] == "/s" else "",
            _of_both(rows[name], "server_cpu_s", 3),
            _of_both(rows[name], "sync_ms", 1),
        )
        for name in sorted(rows, key=[*_ROWS].index)
    ]
    return f"{table(head, lines)}\n\n{_source(benchmark, result)} etcd was {_etcd_release(result)}."


def _headlines(results: dict[str, Any]) -> str:
    sources = results["side_by_side"], results["one_caller"]
    rows = _rows(sources[0]) | _rows(sources[1])
    head = "what is done", "coord", f"etcd {_etcd_release(sources[1])}"
    lines = [(text, _value(rows[name], "coord"), _value(rows[name], "etcd")) for name, text in _HEADLINES.items()]
    return f"{table(head, lines)}\n\nMeasured with {_measured_with(*sources)}."


_TABLES: Final[dict[str, Callable[[dict[str, Any]], str]]] = {
    "comparison": partial(_comparison, "side_by_side"),
    "one_caller": partial(_comparison, "one_caller"),
    "headlines": _headlines,
}


def _source(name: str, result: dict[str, Any]) -> str:
    return f"`bench/record.py {name}` measured this with {_measured_with(result)} and {result['python']}."


def _measured_with(*results: dict[str, Any]) -> str:
    """Return the releases and the processors of some results, as they were recorded."""
    releases = dict.fromkeys(result["release"] for result in results)
    processors = dict.fromkeys(map(_processors, results))
    return f"coord {' and '.join(releases)}, on {' and '.join(processors)}"


def _processors(result: dict[str, Any]) -> str:
    counts, _, model = result["machine"]["processors"].partition(", ")
    return f"{counts.split()[0]} CPUs ({model.replace('(R)', '')})"


def _etcd_release(result: dict[str, Any]) -> str:
    return str(result["machine"]["etcd"].partition(",")[0])


def _figure(row: _Row, side: str, name: str) -> float:
    return fmean(run[side][name]["median"] for run in row)


def _value(row: _Row, side: str) -> str:
    value = _figure(row, side, "value")
    number = f"{value:.1f}" if value < 20 else f"{value:,.0f}".replace(",", " ")
    return f"{number} {row[0]['unit']}".replace(" /", "/")


def _ratio(row: _Row) -> str:
    if row[0]["ratio"] is None:
        return ""
    ratios = [(run["ratio"]["median"], run["ratio"]["least"], run["ratio"]["most"]) for run in row]
    text = ratio_of_runs(ratios)
    is_behind = float(re.split("[ (]", text)[0]) < 1
    return f"**{text}**" if is_behind else text


def _of_both(row: _Row, name: str, digits: int) -> str:
    if any(name not in run[side] for run in row for side in ("etcd", "coord")):
        return ""
    return ", ".join(f"{_figure(row, side, name):.{digits}f}" for side in ("etcd", "coord"))
