"""Which cluster a process belongs to if its lines do not say so, and how far its log shows what it saw."""

from __future__ import annotations

from math import inf
from typing import Any

import pytest

from coord.explain.clusters import Cluster, split_clusters
from coord.explain.coverage import Coverage, Run
from coord.explain.event import DOWNTIME, STARTED, Event
from coord.explain.logs import Finding, Logs
from tests.explain.test_runs import OTHER, Line, runs_of


def event(name: str, at_s: float, seq: int, node: str = "n1", cluster: str = "", **fields: Any) -> Event:
    return Event(name, node, at_s, at_s, fields, cluster, seq)


def cluster_of(one: Run | Event, runs: list[Run], events: list[Event]) -> str:
    (name,) = (name for name, found in split_clusters(runs, events).items() if one in (*found.runs, *found.events))
    return name


TWO_CLUSTERS: list[Line] = [("a", "", 1, 1), ("a", "c1", 2, 2), ("b", "c2", 3, 1)]


@pytest.mark.parametrize(
    ("name", "fields", "cluster"),
    [
        ("node.arrival.joined", {"cluster_id": "c1"}, "c1"),
        ("peer.hello.refused", {"cluster_id": "c1"}, ""),
        (STARTED, {"incarnation": "old"}, "c1"),
        (STARTED, {"incarnation": "new"}, ""),
    ],
)
def test_an_early_exit_belongs_to_the_cluster_that_it_joined_or_whose_directory_it_used(
    name: str, fields: dict[str, str], cluster: str
) -> None:
    runs = runs_of([*TWO_CLUSTERS, ("c", "", 4, 1)])
    events = [event(STARTED, 1, 1, run="a", incarnation="old"), event(name, 4, 1, run="c", **fields)]
    assert [cluster_of(run, runs, events) for run in runs] == ["c1", "c2", cluster]


def test_the_cluster_that_a_line_names_overrules_every_inference() -> None:
    runs = runs_of(TWO_CLUSTERS)
    events = [event("node.arrival.joined", 1, 1, run="a", cluster_id="c2"), event("x", 5, 0, cluster="c2")]
    assert [cluster_of(one, runs, events) for one in events] == ["c1", "c2"]


@pytest.mark.parametrize(("at_s", "seq", "cluster"), [(1, 1, "c1"), (3, 1, "c2"), (1.5, 0, "")])
def test_an_early_line_belongs_to_a_process_only_by_its_number(at_s: float, seq: int, cluster: str) -> None:
    runs = runs_of([("", "", 1, 1), ("", "c1", 2, 2), ("", "", 3, 1), ("", "c2", 4, 2)])[::-1]
    line = event("x", at_s, seq)
    assert cluster_of(line, runs, [line]) == cluster


@pytest.mark.parametrize(
    ("node", "first", "term", "cluster"),
    [("n1", STARTED, 0, ""), ("n1", STARTED, 1, "c1"), ("n1", "x", 0, "c1"), ("n2", STARTED, 0, "c1")],
)
def test_only_a_known_name_that_founds_on_a_new_directory_has_left_its_cluster(
    node: str, first: str, term: int, cluster: str
) -> None:
    runs = runs_of([("a", "c1", 1, 1), ("b", "", 2, 1), ("b", "", 3, 2)])
    runs[1].node = node
    events = [
        event(first, 2, 1, node, run="b", incarnation="new"),
        event("raft.state.restored", 3, 2, node, run="b", voters=["1"], term=term),
    ]
    assert cluster_of(runs[1], runs, events) == cluster


@pytest.mark.parametrize(
    ("lines", "count"),
    [([("a", "c1", 1, 1), OTHER, ("a", "c1", 2, 3)], 2), ([("", "c1", 1, 1), ("", "c2", 2, 2)], 2)],
    ids=["a named process spans a gap", "no process spans two clusters"],
)
def test_processes_of_clusters_that_share_a_name(lines: list[Line], count: int) -> None:
    assert len(runs_of(lines)) == count


RESTART: list[Line] = [("a", "c1", 100, 1), ("a", "c1", 110, 2), ("b", "c1", 200, 1), ("b", "c1", 210, 2)]


def test_a_hidden_gap_begins_no_earlier_than_it_was_seen_and_needs_a_log() -> None:
    coverage = Coverage(runs_of(RESTART), {}, 0)
    for node in ("n1", "n2"):
        coverage.add_gap(node, 150, 200)
    assert coverage.whole_until("n1", 100) == 150


def logs_of(lines: list[Line], *events: Event, kept_since_s: float = 0) -> Logs:
    runs = runs_of(lines)
    return Logs("c1", Cluster(runs, list(events)), Coverage(runs, {}, kept_since_s), {})


def fault(seq: int = 1) -> Finding:
    events = [event("peer.process.gone", 100, seq)]
    return Finding(kind="member_died", node="n2", began_s=100, ended_s=inf, cause="", advice="", events=events)


@pytest.mark.parametrize(
    ("node", "uptime_s", "known_s"), [("n1", 50, 110), ("n1", 100.005, 110), ("n1", 101, 210), ("n2", 50, 210)]
)
def test_only_a_reboot_of_its_own_host_may_cost_a_log_its_end(node: str, uptime_s: float, known_s: int) -> None:
    logs = logs_of(RESTART, event(DOWNTIME, 200, 1, node, uptime_ms=1000 * uptime_s))
    assert logs.known_until_s("n1", 100) == known_s
    assert [logs.would_show_end(fault(), until_s) for until_s in (110, inf)] == [True, known_s == 210]


def test_a_reboot_does_not_hide_that_older_events_were_dropped() -> None:
    logs = logs_of(RESTART, event(DOWNTIME, 200, 1, uptime_ms=1000), kept_since_s=105)
    assert logs.known_until_s("n1", 100) == -inf


def test_a_log_does_not_show_an_end_after_its_last_line_unless_its_lines_have_no_numbers() -> None:
    assert [logs_of(RESTART).would_show_end(fault(seq), 300) for seq in (1, 0)] == [False, True]


def test_each_node_is_compared_with_its_own_group_and_the_others_are_named_in_order() -> None:
    logs = logs_of(RESTART)
    logs.clock_groups = [frozenset("ab"), frozenset("ghi"), frozenset("cd"), frozenset("e")]
    assert [logs.on_clock_of(node) for node in "cz"] == [frozenset("cd"), frozenset("z")]
    assert any("compared with a, b, c, d and e," in one for one in logs.unseen())
