"""Every load of the benchmarks runs, and their table has the right figures."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest

from tests.bench.programs import run

MODES = [
    "fill",
    "put",
    "get",
    "sget",
    "range",
    "txn",
    "mixed",
    "lock",
    "lock-background",
    "transfer",
    "handoff",
    "watch",
    "failover",
]


@pytest.fixture
def side_by_side(module: Callable[[str], ModuleType]) -> ModuleType:
    return module("side_by_side")


READY_AFTER = 100
"""`coordload.py` makes this many writes before it looks for gaps."""


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
def test_every_load_runs_and_ends(endpoint: str, mode: str) -> None:
    sizes = ["--conns=2", "--clients=10", "--seconds=0.2", "--keys=200", "--total=100"]
    output = run("coordload", f"--endpoints={endpoint}", f"--mode={mode}", *sizes).stdout
    report = json.loads(output.splitlines()[-1])
    assert report["errors"] == 0
    assert report["operations"] > 0
    assert report["ops_per_s"] == pytest.approx(report["operations"] / report["seconds"])
    assert {"fill": 200, "watch": 1000}.get(mode, report["operations"]) == report["operations"]
    # A slow machine may not make that many writes.
    assert ("ready" in output) is (mode == "failover" and report["operations"] >= READY_AFTER)
    assert (report["gap_ms"] > 0) is (mode == "failover" and report["operations"] > READY_AFTER)


@pytest.mark.nightly
@pytest.mark.slow
def test_many_watchers_receive_every_event() -> None:
    sizes = ["--counts=30,60", "--conns=4", "--events=100", "--json"]
    figures = {figure["what"]: figure["value"] for figure in json.loads(run("watchers", *sizes).stdout)}
    for count in (30, 60):
        name = f"{count} watchers: "
        assert figures[name + "events a second"] == pytest.approx(count * figures[name + "puts a second"])
        late_ms = [figures[name + f"an event is late, {which}"] for which in ("p50", "p99", "at most")]
        assert 0 < late_ms[0] <= late_ms[1] <= late_ms[2]


def samples(module: ModuleType, *values: float) -> list[object]:
    return [module.Sample(value, 1000, 1.0, 2.0, 0, 0.5, 0.1, 100.0) for value in values]


def result(module: ModuleType, name: str, ours: list[float], theirs: list[float]) -> argparse.Namespace:
    row = next(row for row in module.ROWS if row.name == name)
    made: argparse.Namespace = module.Result(row, samples(module, *ours), samples(module, *theirs))
    return made


@pytest.mark.parametrize(("ours", "verdict"), [(160.0, "BELOW"), (170.0, "must"), (251.0, "goal")])
def test_higher_throughput_is_better(side_by_side: ModuleType, ours: float, verdict: str) -> None:
    row = result(side_by_side, "put-100-100", [ours, 1.0, 1000.0], [100.0, 100.0, 100.0])
    assert row.summary()["ratio"]["median"] == ours / 100
    assert row.verdict == verdict


@pytest.mark.parametrize("name", ["idle", "memory"])
@pytest.mark.parametrize(("ours", "verdict"), [(125.0, "BELOW"), (105.0, "must"), (99.0, "goal")])
def test_a_lower_cost_is_better(side_by_side: ModuleType, name: str, ours: float, verdict: str) -> None:
    assert result(side_by_side, name, [ours], [100.0]).verdict == verdict


@pytest.mark.nightly
@pytest.mark.slow
def test_costs_are_counted_for_three_nodes_in_one_thread() -> None:
    lines = run("costs", "put-1-1", "grpc-get-1-1", "--rounds", "1").stdout.splitlines()
    put, get = ([float(figure) for figure in line.split()[1:]] for line in lines[1:])
    messages, log_writes, _, turns, calls, _ = put
    assert 4 <= messages < 4.5
    assert 2 <= log_writes < 2.3
    assert turns < 30 < calls
    assert get[1] == 0


def test_the_ratio_is_of_pairs_and_not_of_medians(side_by_side: ModuleType) -> None:
    """If the machine is slow during one pair, both sides of the pair are slow."""
    row = result(side_by_side, "put-100-100", [100.0, 20.0, 30.0], [10.0, 20.0, 30.0])
    assert row.summary()["ratio"] == {"median": 1.0, "least": 1.0, "most": 10.0}


@pytest.mark.parametrize(("worst", "verdict"), [(140.0, "goal"), (290.0, "must"), (310.0, "BELOW")])
def test_a_shorter_gap_is_better_and_its_p95_decides(side_by_side: ModuleType, worst: float, verdict: str) -> None:
    row = result(side_by_side, "failover", [100.0, 100.0, worst], [1000.0, 1000.0, 1000.0])
    assert row.summary()["ratio"]["median"] == 10.0
    assert row.verdict == verdict


def test_the_tables_have_a_line_for_each_row_and_side(
    side_by_side: ModuleType, capsys: pytest.CaptureFixture[str]
) -> None:
    rows = [result(side_by_side, name, [200.0], [100.0]) for name in ("get-10-1000", "failover")]
    side_by_side.print_all(rows)
    printed = capsys.readouterr().out
    assert [printed.count(name) for name in ("get-10-1000", "failover")] == [3, 5]
    assert "2.00 (2.00–2.00)" in printed
    assert "300 ms" in printed
    json.dumps([row.summary() for row in rows])


def test_an_earlier_commit_gets_its_own_ratio(side_by_side: ModuleType, capsys: pytest.CaptureFixture[str]) -> None:
    every = [argparse.Namespace(name=name) for name in ("etcd", "coord", "earlier")]
    row = next(row for row in side_by_side.ROWS if row.name == "lock")
    found = side_by_side.result_of(row, every, [samples(side_by_side, value) for value in (100.0, 300.0, 200.0)])
    assert [found.summary()[name]["median"] for name in ("ratio", "ratio_to_earlier")] == [3.0, 1.5]
    side_by_side.print_all([found])
    assert "1.50 (1.50–1.50)" in capsys.readouterr().out


def test_no_row_runs_beside_a_hash_check_by_chance(side_by_side: ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
    order: list[str] = []
    monkeypatch.setattr(side_by_side, "fill", lambda *_: None)
    monkeypatch.setattr(side_by_side, "idle_in_hash_check", lambda *_: order.append("check"))
    monkeypatch.setattr(side_by_side, "measure", lambda row, *_: order.append(row.name))
    rows = [row for row in side_by_side.ROWS if row.name in ("idle", "k8s-create")]
    every = [argparse.Namespace(start=bool, stop=bool)] * 2
    list(side_by_side.measure_on_shared_clusters(rows, every, argparse.Namespace(seconds=1)))
    assert order == ["check", "idle", "k8s-create"]


def test_no_row_shares_its_clusters_with_one_that_restarts_or_overloads_them(side_by_side: ModuleType) -> None:
    """A restart causes a hash check, and an overload lengthens the timeouts that the next row would measure."""
    shared = {row.name for row in side_by_side.ROWS if not row.has_own_clusters}
    assert not shared & {"hung-leader", "failover", "idle-clients"}
    assert "lock" in shared


@pytest.mark.parametrize(("capacity", "clients"), [(5000, 5000), (3000, 2812), (10, None)])
def test_the_idle_clients_are_as_many_as_each_side_can_hold(
    side_by_side: ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capacity: int, clients: int | None
) -> None:
    directories = []

    def sides_in(directory: Path, _: object) -> list[argparse.Namespace]:
        directories.append(directory)
        parts = {"start": bool, "stop": bool, "syncs": dict, "sync_ms_since": bool, "pids": []}
        return [argparse.Namespace(name=name, **parts) for name in ("etcd", "coord")]

    def command_of(side: argparse.Namespace, row: argparse.Namespace, *_: object) -> list[str]:
        report = {"errors": max(0, row.conns - capacity) if side.name == "coord" else 0}
        return ["echo", f"ready\ndone\n{json.dumps(report)}"]

    monkeypatch.setattr(side_by_side, "sides_in", sides_in)
    monkeypatch.setattr(side_by_side, "command_of", command_of)
    row = next(row for row in side_by_side.ROWS if row.name == "idle-clients")
    arguments = row, tmp_path, argparse.Namespace(pairs=9)
    if clients is None:
        with pytest.raises(side_by_side.SessionsLost, match="coord has lost 77 of 87 sessions"):
            side_by_side.measure_on_own_clusters(*arguments)
    else:
        found = side_by_side.measure_on_own_clusters(*arguments)
        assert (found.row.clients, len(found.ours)) == (clients, 5)
    assert len(set(directories)) == len(directories)


def test_with_a_delay_members_know_only_the_relays(module: Callable[[str], ModuleType], tmp_path: Path) -> None:
    side = module("harness.sides").coord_side(tmp_path)
    side.delay_links(4)
    [initial] = {flag for member in side.members for flag in member.flags if flag.startswith("--initial-cluster")}
    for member, relay in zip(side.members, side._relay_commands, strict=True):
        assert f":{member.advertised_port}" in initial
        assert relay[-2:] == [
            f"--endpoints=127.0.0.1:{member.advertised_port},127.0.0.1:{member.peer_port}",
            "--seconds=0.002",
        ]


def test_a_missing_prerequisite_is_named(
    side_by_side: ModuleType, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(sys, "argv", ["side_by_side.py"])
    assert side_by_side.main() == 2
    assert "needs Go 1.21 or later" in capsys.readouterr().err
