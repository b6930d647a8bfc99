"""The wide survey: its rows run, its figures count the right things, and it says what is missing or has failed."""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from attrs import evolve

from tests.bench.programs import BENCH, run

pytestmark = [pytest.mark.nightly, pytest.mark.slow]  # importing the rows takes half a second

Module = Callable[[str], ModuleType]


def cells(table: str) -> list[list[str]]:
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in table.splitlines()[2:]]


def sample(module: Module, side: str, size: int, cpu_s: float, line: str = "get") -> Any:
    return module("survey.sample").Sample("queue", line, size, side, cpu_s / 4, 3 * cpu_s / 4, 2 * size, 0.5, 1.0)


def test_a_line_has_its_growth_and_its_ratio_to_the_cheapest_peer_at_the_large_size(module: Module) -> None:
    costs = ("coord", 100, 8), ("coord", 10, 0.08), ("etcd", 100, 4), ("redis", 100, 2), ("etcd", 10, 1)
    samples = [sample(module, *cost) for cost in (*costs, ("earlier", 100, 1))]
    samples += [sample(module, "coord", 10, 0, "alone"), sample(module, "redis", 10, 1, "only the peer's")]
    get, alone = cells(module("survey.tables").of_today(samples))
    assert get[:9] == ["queue: get", "10, 100", "0.080, 8.000", "2.0", "2.000", "6.000", "200", "0.5", "1.0, 1.0"]
    assert get[9:] == ["redis 0.500 + 1.500", "4.00", "1.00"]
    assert alone == ["queue: alone", "10", "0.000", "–", "0.000", "0.000", "20", "0.5", "1.0", "–", "–", "–"]


def test_a_line_that_ends_sooner_than_its_peer_has_the_higher_rate(module: Module) -> None:
    samples = [sample(module, "coord", 10, 1), evolve(sample(module, "zookeeper", 10, 1), wall_s=2.5)]
    assert cells(module("survey.tables").of_today(samples))[0][-2:] == ["1.00", "2.50"]


def test_before_and_after_compares_only_equal_sizes(module: Module) -> None:
    costs = ("earlier", 10, 0.08), ("earlier", 100, 8), ("coord", 10, 0.2), ("coord", 100, 2)
    samples = [sample(module, *cost) for cost in costs]
    samples += [sample(module, "earlier", 10, 1, "failed before"), sample(module, "coord", 100, 1, "failed before")]
    compared, failed = cells(module("survey.tables").before_and_after(samples))
    assert compared[:6] == ["queue: get", "100", "8.000 → 2.000", "0.25", "2.0 → 1.0", "6.00 → 1.50"]
    assert failed[:4] == ["queue: failed before", "100", "– → 1.000", "–"]


def test_missing_programs_and_failed_runs_are_reported(
    module: Module, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    wide = module("wide")
    runs = []

    def run_apart(row: Any, size: int, side: str, source: Path, only: str) -> tuple[list[Any], list[str], bool]:
        runs.append((row.name, size, side, source))
        return [], [], size != 1

    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(wide, "run_apart", run_apart)
    monkeypatch.setattr(wide, "source_of", lambda revision, directory: revision or "checkout")
    rows = [wide.chosen_row("queue=2,1"), wide.chosen_row("bucket")]
    options = argparse.Namespace(rows=rows, sizes=None, earlier="v1", no_peers=False, only="")
    _, (peer, bucket), is_well = wide.survey(options, tmp_path)
    assert runs == [("queue", size, *side) for size in (1, 2) for side in (("earlier", "v1"), ("coord", "checkout"))]
    assert peer.startswith("queue lacks its peer redis, which needs: apt-get install redis-server")
    assert bucket.startswith("bucket did not run. It needs: SeaweedFS")
    assert not is_well


@pytest.mark.parametrize("text", ["nothing", "queue=", "queue=0", "queue=1,2,3"])
def test_unknown_rows_and_bad_sizes_are_refused(module: Module, text: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError):
        module("wide").chosen_row(text)


def test_a_row_counts_the_requests_and_bytes_of_only_the_chosen_line(module: Module) -> None:
    wide = module("wide")
    (gets,), notes, is_well = wide.run_apart(wide.ROWS["values"], 10_000, "coord", BENCH.parent / "src", "20 gets")
    assert is_well, notes
    assert (gets.row, gets.line, gets.size, gets.requests) == ("values", "20 gets: blocking", 10_000, 20)
    assert 0.2 <= gets.sent_mb < 0.21
    assert gets.client_s > 0
    assert gets.server_s > 0


@pytest.mark.limit(1_800)  # The rows take five minutes of CPU time, and much longer beside other tests.
def test_every_row_runs_or_says_what_it_needs(module: Module) -> None:
    printed = run("wide", "--sizes=3", timeout_s=1_700).stdout
    for name in module("wide").ROWS:
        assert f"| {name}: " in printed or f"{name} did not run" in printed


def test_an_earlier_commit_is_measured_beside_the_checkout(tmp_path: Path) -> None:
    printed = run("wide", "sessions=2,4", "--earlier=HEAD", "--json", tmp_path / "json").stdout
    assert "after ÷ before" in printed
    samples = json.loads((tmp_path / "json").read_text())["samples"]
    assert [one["side"] for one in samples if one["line"] == "open"] == ["earlier", "coord"] * 2
