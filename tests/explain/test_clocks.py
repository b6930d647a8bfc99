"""`coord explain` aligns clocks by the nodes' measurements alone, and says less without them."""

from __future__ import annotations

import pytest

from tests.explain.test_doubt import Story
from tests.explain.test_evidence import Line, Scene, read
from tests.explain.test_jumps import jumped, restart_of_n2, told


def unmeasured(lines: list[Line], *nodes: str) -> list[Line]:
    """Replace the measurements by and of these nodes with other lines, so that no gap is left."""
    return [
        one | {"event": "wal.segment.rolled"} if "least_ms" in one and {one["node"], one["name"]} & {*nodes} else one
        for one in lines
    ]


@pytest.mark.parametrize(
    ("least_ms", "most_ms", "notes"),
    [
        (40_000, 40_400, ["The clock of n2 is 40.0 s ahead."]),
        (-40_400, -40_000, ["The clock of n2 is 40.0 s behind."]),
        (500, 501, ["The clock of n2 is 500 ms ahead."]),
        (-1, 990, []),
        (30_000, 40_000, []),
        ("soon", None, []),
    ],
)
def test_the_offset_is_the_least_that_was_measured(least_ms: object, most_ms: object, notes: list[str]) -> None:
    story = Story(3)
    story.say(5, "n1", "peer.clock.measured", "n2", least_ms=least_ms, most_ms=most_ms)
    story.lines = unmeasured(story.lines[:-1], "n2") + story.lines[-1:]
    assert read(story.lines)[1].notes == notes


@pytest.mark.parametrize("by_s", [300, -300])
def test_a_wrong_clock_changes_no_incident(by_s: float) -> None:
    lines, _ = restart_of_n2()
    assert told(jumped(lines, 0, by_s)) == told(lines)


@pytest.mark.parametrize(("nodes", "words"), [(["n1", "n2"], "compared,"), (["n2"], "compared with n2,")])
def test_without_a_measurement_no_offset_is_guessed_and_the_report_says_so(nodes: list[str], words: str) -> None:
    lines = unmeasured(jumped(restart_of_n2()[0], 0, 300), *nodes)
    explainer = read(lines)[1]
    assert (explainer.notes, explainer.read[0].offsets) == ([], {})
    assert explainer.unseen[-1].startswith(f"The clocks have not been {words}")
    assert "clock" not in str(read(one for one in lines if one["node"] == "n2")[1].unseen)


def test_one_death_by_three_clocks_is_no_crash_loop() -> None:
    scene = Scene(4)
    scene.end(4)
    scene.start(4)
    lines = unmeasured(jumped(jumped(scene.lines, 0, 60), 0, 120, "n3"), "n1", "n2", "n3")
    assert not any("times" in one.summary for one in read(lines)[0])
    for _ in range(2):
        scene.end(4)
        scene.start(4)
    (loop,) = read(unmeasured(scene.lines, "n1", "n2", "n3"))[0]
    assert "3 times" in loop.summary


@pytest.mark.parametrize("by_s", [3600, -3600])
@pytest.mark.parametrize("is_measured_again", [False, True])
def test_measurements_from_before_a_jump_still_count(by_s: float, is_measured_again: bool) -> None:
    scene = Scene()
    scene.end(2)
    scene.start(2)
    scene.now_s += 30
    place = len(scene.lines)
    scene.say(2, "node.clock.jumped", direction="ahead" if by_s > 0 else "back", ms=abs(by_s) * 1000)
    if is_measured_again:
        scene.say(2, "peer.clock.measured", member=1, name="n1", least_ms=0, most_ms=0)
    lines = jumped(scene.lines, place, by_s)
    assert told(lines)[:2] == told(scene.lines[:place])[:2]
    assert read(lines)[1].read[0].offsets == {"n2": pytest.approx(by_s, abs=0.01)}


@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_after_a_power_cut_the_clock_that_differs_from_most_has_jumped(node: str) -> None:
    scene = Scene()
    place = len(scene.lines)
    scene.running.clear()
    for member in scene.voters:
        scene.start(member)
    assert told(jumped(scene.lines, place, 600, node))[2] == [f"The clock of {node} jumped ahead by about 10 min"]


@pytest.mark.parametrize("is_compared", [True, False])
def test_an_expiry_is_ordered_against_another_nodes_lines_only_by_compared_clocks(is_compared: bool) -> None:
    story = Story()
    story.say(10, "n2", "lease.connection.closed", leases=["7"])
    story.say(12, "n1", "lease.holder.expired", lease="7", locks=["x"], counted_from="renewal", silent_ms=3000)
    (lost,) = read(story.lines if is_compared else unmeasured(story.lines, "n2"))[0]
    assert lost.facts is not None
    assert lost.facts.losses[0].closed_on == ("n2" if is_compared else "")


@pytest.mark.parametrize("is_compared", [True, False])
def test_a_refusal_is_long_after_a_removal_only_by_compared_clocks(is_compared: bool) -> None:
    story = Story(3)
    story.say(10, "n3", "cluster.member.removed", "n2")
    story.say(25, "n1", "peer.hello.refused", "n2", code="removed")
    incidents = read(story.lines if is_compared else unmeasured(story.lines, "n3"))[0]
    assert [one.kind for one in incidents] == ["peer_refused"] * is_compared


@pytest.mark.parametrize(("by_s", "down_s", "is_jump"), [(0.8, 0, False), (3, 0, True), (3, 86_400, False)])
def test_a_small_change_or_a_drift_between_two_runs_is_no_jump(by_s: float, down_s: float, is_jump: bool) -> None:
    scene = Scene()
    scene.end(2)
    place = len(scene.lines)
    scene.now_s += down_s
    scene.start(2)
    assert bool(told(jumped(scene.lines, place, by_s))[2]) == is_jump


def test_a_quick_measurement_counts_before_a_newer_slow_one() -> None:
    story = Story(3)
    story.say(5, "n1", "peer.clock.skewed", "n2", least_ms=2000, most_ms=2001)
    story.say(6, "n1", "peer.clock.skewed", "n2", least_ms=1200, most_ms=2001)
    story.go_on(20)
    assert read(story.lines)[1].notes == ["The clock of n2 is 2.0 s ahead."]


def test_a_repeated_measurement_is_of_the_clock_as_it_was_before_a_jump() -> None:
    story = Story(3)
    story.say(70, "n2", "node.clock.jumped", direction="ahead", ms=60_000)
    story.say(80, "n1", "peer.clock.measured", "n2", least_ms=0, most_ms=0, age_ms=75_000)
    story.go_on(200)
    assert read(story.lines)[1].read[0].offsets == {"n2": pytest.approx(60)}
