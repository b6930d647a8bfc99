"""A clock that jumps within one log changes no incident, and the report tells of it."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest

from coord.explain import jumps
from coord.explain.event import show_time
from coord.observe.event_spec import parse_time
from coord.observe.log import Log, LogContext
from coord.observe.output import MemoryOutput
from tests.explain.test_evidence import EPOCH_S, Line, Scene, read


def restart_of_n2(size: int = 3, *, in_order: bool = True) -> tuple[list[Line], dict[str, int]]:
    """Return the lines, and the places of three moments in them."""
    scene = Scene(size)
    member = min(size, 2)
    places = {"while it runs": len(scene.lines)}
    scene.say(member, "wal.segment.released", index=0)
    scene.end(member, in_order=in_order)
    places["between two runs"] = len(scene.lines)
    scene.start(member)
    scene.now_s += 30
    places["at the end"] = len(scene.lines)
    scene.say(member, "wal.segment.released", index=0)
    return scene.lines, places


def jumped(lines: list[Line], place: int, by_s: float, node: str = "n2") -> list[Line]:
    """Return the lines as they would be if the clock of `node` had been set ahead before the line at `place`."""

    def changed(line: Line) -> Line:
        is_own = line["node"] == node
        if "least_ms" in line and (is_own or line["name"] == node):
            by_ms = round(1000 * (-by_s if is_own else by_s))
            line = line | {"least_ms": line["least_ms"] + by_ms, "most_ms": line["most_ms"] + by_ms}
        return line | {"ts": show_time((parse_time(line["ts"]) or 0) + by_s)} if is_own else line

    return [*lines[:place], *map(changed, lines[place:])]


def told(lines: list[Line]) -> tuple[list[tuple[str, int]], list[str], list[str]]:
    incidents, explainer = read(lines)
    assert explainer.incidents() == incidents
    notes = [note.partition(", before")[0] for note in explainer.notes if "jumped" in note]
    return [(one.summary, round(one.began_s)) for one in incidents], explainer.unseen, notes


@pytest.mark.parametrize("in_order", [True, False])
@pytest.mark.parametrize(
    ("by_s", "words"),
    [(3600, "ahead by about 60 min"), (-3600, "back by about 60 min"), (-110, "back by about 110.0 s")],
)
def test_a_jump_between_two_runs_changes_no_incident(by_s: float, words: str, in_order: bool) -> None:
    lines, places = restart_of_n2(in_order=in_order)
    assert told(jumped(lines, places["between two runs"], by_s)) == (
        told(lines)[0],
        [],
        [f"The clock of n2 jumped {words}"],
    )


@pytest.mark.parametrize("by_s", [3600, -3600])
def test_a_clock_that_is_set_right_again_has_jumped_twice(by_s: float) -> None:
    scene = Scene()
    places = []
    for _ in range(2):
        scene.end(2, in_order=True)
        places.append(len(scene.lines))
        scene.start(2)
    incidents, unseen, notes = told(jumped(jumped(scene.lines, places[0], by_s), places[1], -by_s))
    assert (incidents, unseen, len(notes)) == (told(scene.lines)[0], [], 2)


@pytest.mark.parametrize("moment", ["while it runs", "between two runs", "at the end"])
def test_a_jump_back_needs_no_second_log(moment: str) -> None:
    lines, places = restart_of_n2(1)
    incidents, unseen, notes = told(jumped(lines, places[moment], -3600, "n1"))
    assert ([text[:25] for text, _ in incidents], unseen, len(notes)) == (["n1 was shut down cleanly."], [], 1)


@pytest.mark.parametrize(
    "arranged", [lambda old, new: new + old, lambda old, new: (old + new) * 2], ids=["newest first", "twice"]
)
def test_the_order_of_files_is_no_jump(arranged: Callable[[list[Line], list[Line]], list[Line]]) -> None:
    lines, places = restart_of_n2()
    for place in places.values():
        assert told(arranged(lines[:place], lines[place:])) == told(lines)


def test_files_that_overlap_are_no_jump() -> None:
    """The first line that is read again can have the very number that the newest process would have used next."""
    scene = Scene(1)
    for _ in range(4):
        scene.say(1, "wal.segment.released", index=0)
    old = scene.lines
    scene.end(1, in_order=True)
    scene.start(1)
    again = old[scene.lines[-1]["seq"] :]
    assert again[0]["seq"] == scene.lines[-1]["seq"] + 1
    assert told(scene.lines + again) == told(scene.lines)


@pytest.mark.parametrize("moment", ["while it runs", "between two runs"])
def test_lines_from_after_a_jump_may_be_read_again(moment: str) -> None:
    lines, places = restart_of_n2(1)
    lines = jumped(lines, places[moment], -3600, "n1")
    for place in range(len(lines)):
        assert told(lines + lines[place:]) == told(lines)


def test_a_clock_remembers_only_the_newest_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jumps, "REMEMBERED_MAX", 3)
    clock = jumps.SteadyClock("n1")
    for seq in range(1, 9):
        list(clock.take(jumps.Line("wal.segment.released", 100 + seq, "c1", seq, {})))
    assert [seq for _, seq, _ in clock._shifts_s] == [6, 7, 8]


@pytest.mark.parametrize("member", [1, 2, 3])
def test_a_boot_number_that_a_rolled_back_disk_repeats_is_no_jump(member: int) -> None:
    scene = Scene()
    for _ in range(2):
        scene.end(member)
        scene.boots[member] = 1
        scene.start(member)
    scene.end(member)
    scene.start(member)
    incidents, _, notes = told(scene.lines)
    assert notes == []
    assert (f"n{member} started on an older copy of its disk", True) in {
        (text.partition(".")[0], began_s > EPOCH_S + 140) for text, began_s in incidents
    }


def test_a_copy_of_a_running_member_is_no_jump() -> None:
    scene = Scene(1)
    original = scene.running[1]
    scene.begin(1)
    scene.say(1, "node.downtime.measured", boot=2, ms=5000, state="serving")
    copy = scene.lines[-3:]
    scene.now_s += 60
    original("wal.segment.released", index=0)
    assert told([one for one in scene.lines if one not in copy] + copy)[2] == []


@pytest.mark.parametrize(("by_s", "words"), [(9000, "ahead by about 2.5 h"), (-9000, "back by about 2.5 h")])
def test_a_node_logs_a_jump_and_its_earlier_lines_get_the_new_time(by_s: float, words: str) -> None:
    output = MemoryOutput()
    clocks = {"wall": float(EPOCH_S), "uptime": 0.0}
    log = Log(output, now_ns=lambda: int(clocks["wall"] * 1e9), uptime_s=lambda: clocks["uptime"])
    log.context = lambda: LogContext("n1", 0xC1, 1, "leader")
    log("loop.wake.delayed", ms=2000)
    clocks.update(wall=EPOCH_S + 60.5, uptime=60)
    log.pump()
    clocks["wall"] += by_s - 0.5
    log("wal.segment.released", index=0)
    log.pump()
    lines = [json.loads(line) for line in output.lines]
    assert [one["event"] for one in lines] == ["loop.wake.delayed", "node.clock.jumped", "wal.segment.released"]
    incidents, _, jumps = told(lines)
    assert [at_s for _, at_s in incidents] == [pytest.approx(EPOCH_S + by_s - 2, abs=1)]
    assert jumps == [f"The clock of n1 jumped {words}"]
