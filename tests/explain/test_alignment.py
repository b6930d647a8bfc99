"""Which measurements align the clocks, and which jumps they show between the processes of a node."""

from __future__ import annotations

from typing import Any

import pytest

from coord.explain.clocks import Alignment, align
from coord.explain.clusters import Cluster
from coord.explain.coverage import Run, Stretch
from coord.explain.event import STARTED, Event, show_time
from coord.explain.jumps import Jump

WHOLE = 1000, 2000
BEFORE, AFTER = (1000, 1200), (1400, 2000)


def measured(at_s: float, other: str, ahead_s: float, by: str = "n1", **fields: Any) -> Event:
    line = {"ts": show_time(at_s), "name": other, "least_ms": 1000 * ahead_s, "most_ms": 1000 * ahead_s} | fields
    return Event(fields.get("event", "peer.clock.measured"), by, at_s, at_s, line, "c", 1)


def aligned(events: list[Event], *known: Jump, **spans: list[tuple[int, int]]) -> Alignment:
    """`spans` has the first and last time of each process of a node. By default n1 and n2 have one each."""
    runs = [
        Run(node, [Stretch("r", "c", first_s, 1, last_s, 2, True, 1, 2, 0)])
        for node, own in ({"n1": [WHOLE], "n2": [WHOLE]} | spans).items()
        for first_s, last_s in own
    ]
    return align(Cluster(runs, events), known)


@pytest.mark.parametrize(
    "newer",
    [
        measured(1150, "n2", 9, least_ms="soon"),
        measured(1150, "n2", 9, most_ms=None),
        measured(1150, "n2", 9, event="later.release.warned"),
        measured(1150, "n2", 9, by="a node without numbered lines"),
        measured(1500, "n2", 9),
    ],
)
def test_a_newer_line_counts_only_as_a_valid_measurement_of_a_logged_process(newer: Event) -> None:
    assert aligned([measured(1100, "n2", 40), newer], n2=[BEFORE]).offsets == {"n2": 40}


def test_a_measured_member_is_known_by_its_name_or_else_by_its_id() -> None:
    started = Event(STARTED, "n2", 1000, 1000, {"member": "b"}, "c", 1)
    assert aligned([started, measured(1100, "", 40, member="b")]).offsets == {"n2": 40}
    assert aligned([measured(1100, "n2", 40, member="b")]).offsets == {"n2": 40}


def test_a_measurement_from_before_an_excerpt_is_of_its_first_process() -> None:
    events = [measured(1050, "n2", 0), measured(1150, "n2", 0, by="n3"), measured(1500, "n2", 20, by="n3")]
    assert aligned(events, n2=[(1100, 1200), AFTER], n3=[WHOLE]).offsets == {"n2": 20}


@pytest.mark.parametrize(("at_s", "offsets", "groups"), [(1100, {"n1": 60}, 1), (1230, {}, 2), (1300, {}, 1)])
def test_a_time_that_a_clock_has_shown_twice_compares_nothing(at_s: int, offsets: dict[str, int], groups: int) -> None:
    alignment = aligned([measured(at_s, "n2", 0)], Jump("n2", 1200, -60))
    assert (alignment.offsets, len(alignment.groups)) == (offsets, groups)


def test_a_clock_that_was_wrong_all_along_does_not_decide_which_has_jumped_in_a_power_cut() -> None:
    events = [measured(1000, "n2", 100), measured(1100, "n3", 0), measured(1500, "n2", 100), measured(1500, "n3", 50)]
    spans = {node: [BEFORE, AFTER] for node in ("n1", "n2", "n3")}
    assert aligned(events, **spans).jumps == [Jump("n3", 1400, 50)]


def test_a_member_that_restarts_twice_in_a_power_cut_does_not_outvote_the_others() -> None:
    events = [measured(1100, "n2", 0), measured(1100, "n3", 0), measured(1500, "n2", -50), measured(1500, "n3", -50)]
    jumps = aligned(events, n1=[BEFORE, (1300, 1310), AFTER], n2=[BEFORE, AFTER], n3=[BEFORE, AFTER]).jumps
    assert [(one.node, one.by_s) for one in jumps] == [("n1", 50)]


@pytest.mark.parametrize(
    ("by_s", "known", "jumps"),
    [
        (20, [], [(1400, 20)]),
        (300, [], [(1400, 199.999)]),
        (20, [(1050, 30), (1900, 40)], [(1070, 30), (1400, 20), (1900, 40)]),
        (0.5, [(1400, -5)], [(1400, -4.5)]),
        (5, [(1400, -5)], []),
    ],
    ids=["alone", "longer than the downtime", "between two others", "corrects an estimate", "refutes an estimate"],
)
def test_a_jump_between_two_processes(by_s: float, known: list[Any], jumps: list[Any]) -> None:
    events = [measured(1100, "n1", 0, by="n2"), measured(1600, "n1", -by_s, by="n2")]
    found = aligned(events, *(Jump("n2", *one) for one in known), n2=[AFTER, BEFORE]).jumps
    assert [(one.at_s, round(one.by_s, 3)) for one in found] == jumps


def test_the_order_of_the_logs_does_not_change_the_order_of_the_notes() -> None:
    jumps = [Jump("n0", 1500, 5), Jump("n2", 1500, 5)]
    assert aligned([], *jumps, n0=[WHOLE]).jumps == jumps
