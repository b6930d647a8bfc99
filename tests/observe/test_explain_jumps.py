"""A clock that jumps within one log changes no incident, and the report tells of it."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest

from coord.observe.explain import jumps
from coord.observe.explain.clocks import first_links
from coord.observe.explain.event import parse_time, show_time
from coord.observe.log import Log, LogContext
from coord.observe.output import MemoryOutput

from .test_explain_evidence import EPOCH_S, Line, Scene, read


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
    return lines[:place] + [
        {**one, "ts": show_time((parse_time(one["ts"]) or 0) + by_s)} if one["node"] == node else one
        for one in lines[place:]
    ]


def told(lines: list[Line]) -> tuple[list[tuple[str, int]], list[str], list[str]]:
    incidents, explainer = read(lines)
    assert explainer.incidents() == incidents
    notes = [note.partition(", before")[0] for note in explainer.notes if "jumped" in note]
    return [(one.summary, round(one.began_s)) for one in incidents], explainer.unseen, notes


@pytest.mark.parametrize("in_order", [True, False])
@pytest.mark.parametrize("moment", ["while it runs", "between two runs"])
@pytest.mark.parametrize(
    ("by_s", "words"),
    [(3600, "ahead by about 60 min"), (-3600, "back by about 60 min"), (-110, "back by about 110.0 s")],
)
def test_a_jump_changes_no_incident(by_s: float, words: str, moment: str, in_order: bool) -> None:
    lines, places = restart_of_n2(in_order=in_order)
    assert told(jumped(lines, places[moment], by_s)) == (told(lines)[0], [], [f"The clock of n2 jumped {words}"])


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


def test_the_restart_of_another_member_shows_whose_clock_has_jumped() -> None:
    scene = Scene()
    place = len(scene.lines)
    scene.end(1, in_order=True)
    scene.start(1)
    assert told(jumped(scene.lines, place, 600)) == (
        told(scene.lines)[0],
        [],
        ["The clock of n2 jumped ahead by about 10 min"],
    )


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


@pytest.mark.parametrize("sign", ["linked again after it was gone", "refused for its boot number"])
def test_a_repeated_boot_number_is_no_jump_although_the_earlier_process_has_left_no_line(sign: str) -> None:
    scene = Scene()
    scene.end(2)
    first = len(scene.lines)
    scene.start(2)
    scene.end(2, has_proxy=sign.startswith("refused"))
    end = len(scene.lines)
    scene.boots[2] = 1
    scene.start(2)
    if sign.startswith("refused"):
        scene.say(2, "peer.link.refused", member=1, name="n1", code="old-boot", reason="rolled back")
    scene.end(2)
    scene.start(2)
    kept = [one for place, one in enumerate(scene.lines) if one["node"] != "n2" or not first <= place < end]
    assert told(kept)[2] == []


def rollback_of_n2(code: str = "old-boot", quoted: str = "start 1 of n2", *, n3_after_s: float = 0) -> list[Line]:
    """Return logs that were rotated just before n2 started on an older disk.

    n1 refuses n2, which logs the reason `quoted`. Then n3 refuses n2 as n1 did, and n4 refuses a later start. There
    is no log of these two.
    """
    scene = Scene(2)
    first = len(scene.lines)
    scene.end(2)
    scene.boots[2] = 0
    scene.start(2)
    scene.say(1, "peer.hello.refused", member=2, name="n2", code=code, peer="10.0.0.2:1", reason="start 1 of n2")
    scene.say(2, "peer.link.refused", member=1, name="n1", code=code, reason=f"http://n1: {quoted}")
    scene.say(2, "peer.link.opened", member=1, name="n1", boot=1)
    scene.now_s += n3_after_s
    scene.say(2, "peer.link.refused", member=3, name="n3", code=code, reason="http://n3: start 1 of n2")
    scene.now_s += 30
    scene.say(2, "peer.link.opened", member=3, name="n3", boot=1)  # The end of the refusal has its reason too.
    scene.say(2, "peer.link.refused", member=4, name="n4", code="old-boot", reason="http://n4: start 5 of n2")
    return scene.lines[first:]


def offset_of_n2(lines: list[Line], by_s: float, refuser: str) -> float:
    """Set the clock of n2 ahead, and return the offset that is found. n1 is renamed, to sort before or after n2."""
    renamed = json.loads(json.dumps(jumped(lines, 0, by_s)).replace('"n1"', f'"{refuser}"'))
    offsets = read(renamed)[1].read[0].offsets
    return offsets.get("n2", 0) - offsets.get(refuser, 0)


@pytest.mark.parametrize(("by_s", "refuser"), [(300, "n1"), (-300, "n1"), (300, "n9")])
@pytest.mark.parametrize("code", ["old-boot", "lost-entries"])
def test_the_refusal_of_a_rolled_back_member_shows_the_offset_of_its_clock(
    code: str, by_s: float, refuser: str
) -> None:
    assert offset_of_n2(rollback_of_n2(code), by_s, refuser) == pytest.approx(by_s, abs=0.05)


DOUBTS = {
    "the refusals are of different rollbacks": {"quoted": "start 2 of n2"},
    "n2 has refused the answer of n1, and as in 0.10 does not say so": {"quoted": "start 1 of n1"},
    "the same copy was put back twice": {"n3_after_s": 1.5},
    "every rollback has this reason": {"code": "returning"},
    "the refusal is not for a rollback": {"code": "not-ready"},
}


@pytest.mark.parametrize("refuser", ["n1", "n9"])
@pytest.mark.parametrize("doubt", DOUBTS)
def test_two_refusals_that_need_not_be_one_handshake_show_no_offset(doubt: str, refuser: str) -> None:
    assert offset_of_n2(rollback_of_n2(**DOUBTS[doubt]), 300, refuser) == 0


def test_a_link_of_a_process_whose_start_is_missing_is_not_paired_with_one_of_its_successor() -> None:
    scene = Scene()
    first = len(scene.lines)
    for member in (2, 3):
        scene.end(member, in_order=True)
        scene.start(member)
    kept = [one for place, one in enumerate(scene.lines) if one["node"] != "n3" or place >= first]
    logs = read(kept)[1].read[0]
    pairs = list(first_links(logs.events, logs.coverage))
    assert {(one.node, other.node) for one, other in pairs} >= {("n2", "n3"), ("n3", "n2")}
    assert max(abs(one.logged_s - other.logged_s) for one, other in pairs) < 0.01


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


@pytest.mark.parametrize("moment", ["while it runs", "between two runs"])
def test_the_witnesses_of_a_stop_show_on_which_side_of_it_a_small_jump_was(moment: str) -> None:
    lines, places = restart_of_n2()
    place = places[moment] + (moment == "while it runs")
    assert told(jumped(lines, place, -3)) == (told(lines)[0], [], ["The clock of n2 jumped back by about 3.0 s"])
