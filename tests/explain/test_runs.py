"""Which lines belong to one process, and to which cluster that process belongs."""

from __future__ import annotations

import pytest

from coord.explain.clusters import split_clusters
from coord.explain.coverage import Coverage, Numbering, Run
from coord.explain.event import Event
from coord.reasons import ReasonCode

Line = tuple[str, str, float, int]
"""The run, the cluster, the time and the number of a line."""


def runs_of(lines: list[Line]) -> list[Run]:
    numbering = Numbering("n1")
    for line in lines:
        numbering.add(*line, True, 0)
    return numbering.runs()


OTHER = "", "c2", 9, 7


@pytest.mark.parametrize(
    ("lines", "spans"),
    [
        ([("a", "c1", 1, 1), ("b", "c1", 2, 2)], [(1, 1), (2, 2)]),
        ([("a", "c1", 4, 5), ("b", "", 3, 2), ("b", "", 2, 1), ("a", "", 1, 1)], [(1, 5), (1, 2)]),
        ([("", "c1", 2, 2), ("", "", 1, 1)], [(1, 2)]),
        ([("", "c1", 1, 1), ("", "c1", 2, 1)], [(1, 1), (1, 1)]),
        ([("", "", 1, 1), ("", "c1", 2, 2), OTHER], [(1, 2), (7, 7)]),
        ([("", "", 1, 1), ("", "c1", 2, 3), OTHER], [(1, 1), (3, 3), (7, 7)]),
        ([("", "", 1, 1), OTHER, ("", "", 2, 2), ("", "c1", 3, 3)], [(1, 1), (2, 3), (7, 7)]),
        ([("a", "", 1, 1), ("", "c1", 2, 2), OTHER], [(1, 1), (2, 2), (7, 7)]),
    ],
)
def test_lines_belong_together_by_their_run_or_else_by_their_numbers_and_places(
    lines: list[Line], spans: list[tuple[int, int]]
) -> None:
    assert [(run.stretches[0].first_seq, run.stretches[-1].last_seq) for run in runs_of(lines)] == spans


@pytest.mark.parametrize(("run", "last_seq", "is_dropped"), [("b", 3, True), ("", 2, True), ("", 3, False)])
def test_a_second_process_is_dropped_unless_a_gap_may_hide_a_restart(run: str, last_seq: int, is_dropped: bool) -> None:
    runs = runs_of([("a", "c1", 1, 1), (run, "", 2, 1), (run, "", 3, last_seq)])
    fields = {"run": run, "reason_code": ReasonCode.SECOND_PROCESS.value}
    failed = Event("node.process.failed", "n1", 3, 3, fields, "", last_seq)
    started = Event("node.process.started", "n1", 2, 2, {"run": run}, "", 1)
    cluster = split_clusters(runs, [started, failed])["c1"]
    assert (cluster.runs, cluster.events) == ((runs[:1], [failed]) if is_dropped else (runs, [started, failed]))


def test_a_hidden_gap_begins_at_the_last_line_of_a_run_on_the_common_clock() -> None:
    lines = [("a", "", 101, 1), ("a", "c1", 102, 2), ("a", "c1", 103, 3), ("b", "c1", 109, 1)]
    coverage = Coverage(runs_of(lines), {"n1": 100}, 0)
    coverage.add_gap("n1", 1, 9)
    assert coverage.whole_until("n1", 1) == 3
