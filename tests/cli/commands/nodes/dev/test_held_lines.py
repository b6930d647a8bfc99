"""In a terminal, `coord dev` holds back the log lines of the start, unless they may explain a problem."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from coord.cli.commands.nodes.dev import command as dev
from coord.cli.commands.nodes.dev.cluster import DevCluster, DevNode, board_of, nodes_of
from coord.cli.commands.nodes.dev.fault_proxy import Relay


def log(cluster: DevCluster, level: str) -> None:
    record = {"ts": "2027-01-01T00:00:00.000Z", "level": level, "node": "n1", "term": 1}
    cluster._show_log_line(cluster.nodes[0], json.dumps(record | {"event": "peer.link.opened", "name": level}))


def levels(lines: list[str]) -> list[str]:
    return [line.split("reaches ")[1].split()[0] for line in lines if "reaches " in line]


@pytest.fixture
def starting() -> tuple[DevCluster, list[str]]:
    nodes = nodes_of(1, 1, Path("unused"))
    lines: list[str] = []
    cluster = DevCluster(nodes, board_of(nodes), lines.append, lambda: None, False, is_holding=True)
    for level in ("info", "error", "warn"):
        log(cluster, level)
    assert levels(lines) == ["error"]
    return cluster, lines


def test_the_lines_are_dropped_when_the_cluster_serves(starting, monkeypatch):
    cluster, lines = starting
    monkeypatch.setattr(type(cluster.board), "is_stable", True)
    status = SimpleNamespace(raft_term=1, leader_id=1, header=SimpleNamespace(revision=1), errors=())
    cluster._update(cluster.nodes[0], status)
    log(cluster, "warn")
    assert levels(lines) == ["error", "warn"], "a later line appears at once"
    cluster.show_held()
    assert levels(lines) == ["error", "warn"]


def test_no_line_is_held_once_the_held_ones_have_appeared(starting):
    cluster, lines = starting
    cluster.show_held()
    log(cluster, "info")
    assert levels(lines) == ["error", "info", "warn", "info"]


def test_the_lines_appear_when_a_node_ends(starting, monkeypatch):
    cluster, lines = starting
    monkeypatch.setattr(DevNode, "command", lambda *_: [sys.executable, "-Sc", "raise SystemExit(3)"])

    async def main():
        await cluster._run_node(cluster.nodes[0])
        await cluster.nodes[0].process.stderr.aclose()

    trio.run(main)
    assert levels(lines) == ["error", "info", "warn"]
    assert lines[-1] == "── n1 exited with status 3"


@pytest.mark.parametrize(
    ("is_terminal", "flags", "key_at_s", "quit_at_s", "shown_at_s"),
    [
        (True, [], None, 99, 30),
        (True, [], 5, 99, 5),
        (True, [], None, 7, 7),
        (True, ["--log-level=debug"], None, 99, 0),
        (False, [], None, 99, 0),
    ],
)
def test_when_the_lines_of_a_slow_start_appear(is_terminal, flags, key_at_s, quit_at_s, shown_at_s, monkeypatch):
    times = []

    async def run_node(cluster, _, task_status):
        log(cluster, "info")
        task_status.started()

    async def idle(*_):
        await trio.sleep_forever()

    async def keys():
        if key_at_s is not None:
            await trio.sleep(key_at_s)
            yield "h"
        await trio.sleep_until(began[0] + quit_at_s)  # the end of the keys shuts the cluster down

    def write_line(line):
        times.extend(trio.current_time() - began[0] for _ in levels([line]))

    async def main():
        began.append(trio.current_time())
        await dev._run(nodes, board_of(nodes), screen, flags)

    monkeypatch.setattr(DevCluster, "_run_node", run_node)
    monkeypatch.setattr(DevCluster, "_poll", idle)
    monkeypatch.setattr(Relay, "run", idle)
    began = []
    nodes = nodes_of(1, 1, Path("unused"))
    screen = SimpleNamespace(
        is_terminal=is_terminal, is_colored=False, write_line=write_line, refresh=lambda: None, keys=keys
    )
    trio.run(main, clock=MockClock(autojump_threshold=0))
    assert times == [shown_at_s]
