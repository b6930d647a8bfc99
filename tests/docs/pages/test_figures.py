"""The manual's figures are those of the results, in the right row and for the right side."""

from __future__ import annotations

import argparse
import importlib
import json
import re
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from docs.make import figures
from tests.bench.programs import BENCH

SOURCE = {"command": "bench/x.py --fast", "release": "9.9.0", "python": "Python 3.99"}
MACHINE = {"processors": "4 of 8, Chip(R) 1", "etcd": "3.7.0, go1.0"}
SAYS_SOURCE = "`bench/record.py side_by_side` measured this with coord 9.9.0, on 4 CPUs (Chip 1) and Python 3.99."
VALUES = {
    "memory": ([330.0], [300.0]),
    "put-1-1": ([1_000.0, 3_000.0, 8_000.0], [1_000.0, 1_500.0, 2_000.0]),
    "grpc-put-1-1": ([5.0], [10.0]),
    "failover": ([80.0], [1_200.0]),
    "hung-leader": ([600.0], [1_500.0]),
}
"""The samples of coord and of etcd. All other rows have 300 and 100."""


@pytest.fixture
def side_by_side(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    monkeypatch.syspath_prepend(BENCH)
    return importlib.import_module("side_by_side")


@pytest.fixture
def comparison(side_by_side: ModuleType, tmp_path: Path) -> dict[str, Any]:
    """A result that the benchmark itself has written, with its rows in reverse order."""
    results = []
    for row in reversed(side_by_side.ROWS):
        ours, theirs = (
            [
                side_by_side.Sample(value, 1, 0, 10 * cpu_s, 0, None if row.is_gap else cpu_s, 0, None, sync_ms)
                for value in values
            ]
            for values, cpu_s, sync_ms in zip(VALUES.get(row.name, ([300], [100])), (0.25, 0.5), (2, 1), strict=True)
        )
        results.append(side_by_side.Result(row, ours, theirs))
    options = argparse.Namespace(json=tmp_path / "samples.json", pairs=1, seconds=1, keys=1, value_bytes=1)
    side_by_side.keep(results, MACHINE, options)
    return {name: SOURCE | json.loads(options.json.read_text()) for name in ("side_by_side", "one_caller")}


@pytest.fixture(autouse=True)
def own_results(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(figures, "_RESULTS", tmp_path / "results.json")


def block(name: str, results: dict[str, Any]) -> list[str]:
    """Return the lines that replace an old block, and check that the text around it stays."""
    figures._RESULTS.write_text(json.dumps(results))
    page = figures._RESULTS.with_name("page.md")
    before = f"Before.\n<!-- figures: {name} -->\n"
    after = "<!-- end of figures -->\nAfter.\n"
    page.write_text(f"{before}old\n{after}")
    made = figures.page(page)
    assert made.startswith(before)
    assert made.endswith(after)
    assert not re.search(r"\d (\d{3}|ms|µs|MiB|%)", made), "a browser could break a figure there"
    return made.removeprefix(before).removesuffix(after).replace("\N{NO-BREAK SPACE}", " ").strip().splitlines()


def test_each_default_row_of_the_comparison_has_its_text(side_by_side: ModuleType) -> None:
    assert figures._ROWS.keys() == {row.name for row in side_by_side.ROWS}


def test_the_comparison_has_etcd_first_and_is_bold_where_coord_is_behind(comparison: dict[str, Any]) -> None:
    _, _, *lines, _, source = block("comparison", comparison)
    rows = {cells[1].strip("`"): cells[3:-1] for cells in ([c.strip() for c in line.split("|")] for line in lines)}
    assert [*rows] == [*figures._ROWS]
    assert rows["put-1-1"] == ["1 500/s", "3 000/s", "2.00 (1.00–4.00)", "5.0, 2.5", "0.500, 0.250", "1.0, 2.0"]
    assert rows["grpc-put-1-1"][:3] == ["10.0/s", "5.0/s", "**0.50**"]
    assert rows["memory"][:4] == ["300 MiB", "330 MiB", "**0.91**", ""]
    assert rows["idle-hash-check"][:3] == ["100 ms/s", "300 ms/s", ""]
    assert rows["failover"][:5] == ["1 200 ms", "80 ms", "15.00", "", ""]
    assert any("CPU time for 5 000 clients" in line for line in lines)
    assert source == f"{SAYS_SOURCE} etcd was 3.7.0."


def test_the_headlines_have_both_sides_and_name_each_release(comparison: dict[str, Any]) -> None:
    comparison["one_caller"]["release"] = "9.10.0"
    head, *lines, source = block("headlines", comparison)
    assert head == "| what is done | coord | etcd 3.7.0 |"
    assert "| puts by one caller | 3 000/s | 1 500/s |" in lines
    assert "| pause of writes when the leader is killed | 80 ms | 1 200 ms |" in lines
    assert source == "Measured with coord 9.9.0 and 9.10.0, on 4 CPUs (Chip 1)."


@pytest.mark.parametrize(
    ("second", "shown"),
    [(3.3, "3.15 (0.50–3.50)"), (3.4, "3.00 to 3.40 (0.50–3.50)"), (0.9, "**0.90 to 3.00 (0.50–3.50)**")],
)
def test_two_runs_that_differ_by_over_a_tenth_give_a_range(comparison, second, shown) -> None:
    (row,) = (row for row in comparison["one_caller"]["rows"] if row["row"] == "lock")
    repeated = row | {"ratio": {"median": second, "least": 0.5, "most": 3.5}}
    comparison["one_caller"]["second_run"] = {"rows": [repeated]}
    assert any(f"| {shown} |" in line for line in block("one_caller", comparison))


def test_the_tables_of_two_runs_become_one() -> None:
    head = "| a | b | c | d |\n| - | - | - | - |\n"
    second = {"output": f"{head}| kazoo | 1.04 (0.80–1.10) | 3.00 (2.00–4.00) | |".splitlines()}
    lines = printed("x", f"{head}| kazoo | 1.00 (0.90–1.20) | 2.00 (2.00–2.00) | |", second_run=second)
    assert lines[2] == "| kazoo | 1.02 (0.80–1.20) | 2.00 to 3.00 (2.00–4.00) |  |"


def test_each_comparison_stands_in_one_table() -> None:
    results = json.loads((BENCH / "results.json").read_text())
    rows = [row["row"] for name in ("side_by_side", "one_caller") for row in results[name]["rows"]]
    assert sorted(rows) == sorted(figures._ROWS)
    of_clients = [
        re.search(r"--rows (\S+)", one["command"])[1] for one in results.values() if "clients.py" in one["command"]
    ]
    rows = ",".join(of_clients).split(",")
    assert len(rows) == len(set(rows))


def printed(name: str, output: str, **changes: str) -> list[str]:
    return block(name, {name: SOURCE | {"machine": MACHINE, "output": output.splitlines()} | changes})


@pytest.mark.parametrize(
    ("name", "output", "rows"),
    [
        ("x", "kernel: 1\n\n| a |\n| - |\n| 1 |\n\n| b |\n| - |", ["| 1 |"]),
        ("rolling", " way node\n rolling  n1  2  42  2635  3  4  5", ["| 2 | n1 | 42 ms | 2 635 ms | 3 | 4 | 5 |"]),
        ("commands", "get key  checkout 357; abc 544 (0.67)", ["| `coord get key` | 357 ms |"]),
        (
            "spread_reads",
            "gets 1000, 9000; busiest 1, 2; all members 3, 4; client 5, 6\n"
            "gets 3000, 5000; busiest 1, 2; all members 3, 4; client 5, 6\n"
            "median ratios: gets 5.3; busiest 2.0; all members 1.3; client 1.2",
            [
                "| gets | 2 000/s | 7 000/s | 5.3 |",
                "| CPU time for a get, at the busiest member | 1 µs | 2 µs | 2.0 |",
                "| the same at all members together | 3 µs | 4 µs | 1.3 |",
                "| the same at the client | 5 µs | 6 µs | 1.2 |",
            ],
        ),
        (
            "dns_queries",
            "3000 instances |  29 A in 512: 1 ms |  11 SRV in 512: 2 ms | 208 SRV in 8192: 3 ms | a change: 4.5 ms",
            ["| 3 000 | 1 ms for 29 records | 2 ms for 11 records | 3 ms for 208 records | 4.5 ms |"],
        ),
        (
            "neighbour",
            "etcd 3.7\nall  etcd  204  13  7%  5% to 9%  213.9  0\ngrpc-all  coord  151  123  84%  72% to 96%  21.6  1",
            [
                "| all | etcd | 7 % (5–9) | 213.9 ms | 0 |",
                "| all, by etcd's client | coord | 84 % (72–96) | 21.6 ms | 1 |",
            ],
        ),
    ],
)
def test_the_output_of_a_benchmark_becomes_a_table(name: str, output: str, rows: list[str]) -> None:
    assert printed(name, output)[2:] == [*rows, "", SAYS_SOURCE.replace("side_by_side", name)]


def test_the_survey_shows_the_worst_line_of_each_row_that_is_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(BENCH)
    tables = importlib.import_module("survey.tables")
    cpu_s = {
        ("read", "range: Trio"): {"coord": 3.0, "etcd": 1.0},
        ("read", "range: command"): {"coord": 12.0, "etcd": 2.0, "redis": 1.0},
        ("read", "count"): {"coord": 1.0, "etcd": 1.0},
        ("read", "view"): {"coord": 50.0},
        ("barrier", "all at once"): {"coord": 1.0, "zookeeper": 2.0},
    }
    samples = [
        tables.Sample(*line, size, side, seconds * size / 1000, 0, 0, 0, 0)
        for line, by_side in cpu_s.items()
        for side, seconds in by_side.items()
        for size in (10, 1000)
    ]
    _, _, *rows, _, _ = printed("wide", tables.of_today(samples))
    assert rows == ["| `read` | 2 of 3 | range: command | 1 000 | 12.000 s | redis | 12.00 |"]


@pytest.mark.parametrize("name", ["x", "rolling"])
def test_no_page_gets_raw_output(name: str) -> None:
    with pytest.raises(ValueError, match="no line of this output matches"):
        printed(name, "gets 6096, 20290")


def test_figures_of_an_earlier_release_do_not_pass_for_todays() -> None:
    assert "with coord 0.1.0," in printed("x", "| a |\n| - |", release="0.1.0")[-1]
