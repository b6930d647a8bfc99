"""No conclusion of `coord explain` leans on lines that are missing."""

from __future__ import annotations

from tests.explain.test_evidence import Line, Scene, kinds, read, warnings_of, without_quorum


def lines_of(scene: Scene, node: str) -> list[Line]:
    return [line for line in scene.lines if line["node"] == node]


def test_the_end_of_a_link_alone_does_not_tell_how_a_process_ended() -> None:
    scene = Scene()
    scene.end(3, in_order=True, has_proxy=True)
    scene.start(3)
    assert kinds(read(lines_of(scene, "n1"))[0]) == [("unknown", "n3")]


def test_a_member_whose_name_returns_with_another_id_may_have_been_removed() -> None:
    scene = Scene()
    cut = len(scene.lines)
    scene.end(3, in_order=True)
    scene.now_s += 5
    scene.say(1, "peer.link.opened", member=9, name="n3", boot=1)
    assert kinds(read(one for one in scene.lines[cut:] if one["node"] == "n1")[0]) == [("unknown", "n3")]


def test_a_witness_that_is_cut_off_does_not_know_that_the_others_stayed_down() -> None:
    scene = without_quorum()
    scene.now_s += 8
    for member in (2, 3):
        scene.say(1, "peer.link.failed", member=member, name=f"n{member}", error="no route", ms=10_000)
    scene.now_s += 60
    scene.start(2)
    (quorum,) = (one for one in read(lines_of(scene, "n1"))[0] if one.kind == "quorum_lost")
    assert "Writes paused for at least 5.0 s." in quorum.summary


def test_a_lack_of_a_leader_is_shown_where_a_lost_quorum_cannot_be_proved() -> None:
    scene = without_quorum()
    lines = [one for one in warnings_of(scene) if one["event"] != "raft.quorum.lost"]
    assert kinds(read(lines)[0]) == [("member_died", "n2"), ("member_died", "n3"), ("warning", "n1")]


def test_a_slow_sync_beside_a_gap_may_be_a_pause() -> None:
    scene = Scene(1)
    scene.say(1, "loop.wake.delayed", ms=3000)
    scene.say(1, "wal.sync.slow", ms=3000)
    assert kinds(read(scene.lines[-1:])[0]) == [("unknown", "n1")]


def test_an_alarm_has_no_length_across_a_gap() -> None:
    scene = Scene(1)
    for event in ("alarm.state.raised", "alarm.state.cleared") * 2:
        scene.now_s += 10
        scene.say(1, event, alarm="NOSPACE", member=1)
    assert "refused for 10.0 s" in read(scene.lines)[0][0].summary
    assert "refused for" not in read(scene.lines[:-3] + scene.lines[-1:])[0][0].summary


def test_a_sign_of_life_after_a_failed_start_is_no_later_start() -> None:
    scene = Scene()
    serving = scene.running[1]
    scene.begin(1)
    scene.say(1, "node.process.failed", error="the directory is in use")
    scene.running[1] = serving
    scene.end(3)
    assert read(warnings_of(scene))[0][0].summary.endswith("is in use. n1 was seen running later.")


def test_a_shutdown_that_began_in_a_gap_is_no_death() -> None:
    scene = Scene(1)
    scene.end(1, in_order=True)
    scene.now_s += 1
    scene.start(1)
    lines = [one for one in scene.lines if one["event"] != "node.shutdown.started"]
    assert kinds(read(lines)[0]) == [("member_restarted", "n1")]
