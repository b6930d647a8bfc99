"""All members end at once, so that none of them can log it."""

from __future__ import annotations

import re
from collections import Counter

import pytest

from coord.explain.explainer import Explainer
from coord.explain.present import Present
from coord.reasons import ReasonCode
from tests.explain.test_doubt import Story
from tests.explain.test_evidence import read


def restart(story, at_s, node, alive_s, **fields):
    story.start(at_s, node, boot=2)
    told = {"boot": 2, "ms": (at_s - alive_s) * 1000, "state": "serving", "cluster_id": "c1"}
    story.say(at_s, node, "node.downtime.measured", **told | fields)


def told(story, kind):
    return [(one.began_s - 1000, one.summary) for one in read(story.lines)[0] if one.kind == kind]


@pytest.mark.parametrize(("fields", "is_power_cut"), [({}, False), ({"uptime_ms": 9_000}, True)])
def test_the_length_of_a_blackout(fields, is_power_cut):
    story = Story(3)
    for place, name in enumerate(story.names):
        restart(story, 160 + place, name, 100 + place / 2, **fields)
    story.say(163, "n1", "raft.election.won", term=2)
    ((began_s, summary),) = told(story, "quorum_lost")
    assert began_s == 100.5
    assert summary.startswith("All voters were down at once. The cluster had no leader for at most 62.5 s.")
    rebooted = "The hosts of n1, n2 and n3 rebooted during that time, which suggests a power failure."
    assert (rebooted in summary) == is_power_cut
    assert [began_s for began_s, _ in told(story, "member_died")] == [100, 100.5, 101]


@pytest.mark.parametrize(("down_s", "fields", "count"), [(1, {}, 0), (2, {}, 1), (6, {"uptime_ms": 1}, 0)])
def test_times_of_last_life_must_overlap_by_more_than_their_error(down_s, fields, count):
    story = Story(3)
    for name in story.names:
        restart(story, 100 + down_s, name, 100, **fields)
    story.say(100.1 + down_s, "n1", "raft.election.won", term=2)
    assert len(told(story, "quorum_lost")) == count


@pytest.mark.parametrize(
    ("dead", "says"), [(["n2"], []), (["n1", "n2"], ["With n1 and n2 down, too few voters were running for a quorum"])]
)
def test_only_a_majority_costs_the_quorum(dead, says):
    story = Story(3)
    for name in dead:
        restart(story, 160, name, 100)
    story.say(161, "n1", "raft.election.won", term=2)
    assert [summary.partition(".")[0] for _, summary in told(story, "quorum_lost")] == says


def test_a_member_that_was_back_before_another_died_costs_no_quorum():
    story = Story(3)
    story.start(99, "n2", boot=2)
    story.say(99.1, "n2", "raft.leader.found", leader="a")
    restart(story, 160, "n3", 100)
    story.say(161, "n3", "raft.leader.found", leader="a")
    assert story.kinds == ["member_died", "member_died"]


def test_members_that_were_cut_off_may_have_run_until_just_before_their_next_start():
    story = Story(3)
    for name, at_s in (("n2", 130), ("n3", 160)):
        story.say(103, "n1", "peer.link.lost", name, direction="in", end="silent")
        story.say(110, name, "raft.election.started", pre=True)
        story.start(at_s, name, boot=2)
    story.say(161, "n1", "raft.election.won", term=2)
    assert story.kinds.count("member_died") == 2
    assert "too few voters were running" not in story.text


def test_members_that_lost_power_were_down_since_their_links_fell_silent():
    story = Story(3)
    story.say(101, "n1", "raft.leader.lost", leader="a", reason_code=ReasonCode.QUORUM_UNHEARD)
    for name in ("n2", "n3"):
        story.say(103, "n1", "peer.link.lost", name, direction="in", end="silent")
        restart(story, 130, name, 100, uptime_ms=9_000)
    story.say(131, "n1", "raft.election.won", term=2)
    assert "Writes paused for at least 27.0 s" in story.text


@pytest.mark.parametrize(
    ("fields", "later_s", "says"),
    [
        ({}, 0, "died without a clean shutdown. It was back within 60.0 s."),
        ({}, 104, "died without a clean shutdown. It was back within 56.0 s."),
        ({"uptime_ms": 20_000}, 0, "Its host has rebooted since."),
        ({"state": "stopping"}, 0, "was shut down cleanly. It was back within 60.0 s."),
        ({}, 120, "No log shows when it went down"),
        ({"cluster_id": "c0"}, 0, "No log shows when it went down"),
        ({"boot": 3}, 0, "No log shows when it went down"),
    ],
)
def test_a_time_of_last_life_counts_unless_the_logs_contradict_it(fields, later_s, says):
    story = Story(1)
    if later_s:
        story.say(later_s, "n1", "raft.term.advanced", to_term=1)
    restart(story, 160, "n1", 100, **fields)
    assert says in story.text


def alone(*, is_refused=False):
    story = Story(3)
    for name in ("n2", "n3"):
        story.link(1, "n1", name)
        story.link(1, name, "n1")
    story.start(160, "n1", boot=2)
    for name in ("n2", "n3"):
        story.say(161, "n1", "peer.link.failed", name, is_refused=is_refused, began=True)
    story.say(162, "n1", "cluster.leader.missing", ms=1_000, missing=["n2", "n3"], began=True)
    return story


@pytest.mark.parametrize("is_refused", [False, True])
def test_only_one_host_returns(is_refused):
    died, lost = read(alone(is_refused=is_refused).lines)[0]
    assert (died.kind, lost.kind, lost.ended_s) == ("member_died", "quorum_lost", None)
    assert lost.summary.startswith("n1 is back, but has not reached n2 and n3.")
    assert "The quorum is still lost." in lost.summary
    assert "Bring back n2 and n3." in lost.advice


@pytest.mark.parametrize("sign", ["line", "link", "leader", "witness"])
def test_a_member_that_may_only_be_cut_off_proves_no_lost_quorum(sign):
    story = alone()
    match sign:
        case "line":
            story.say(170, "n2", "wal.segment.rolled")
        case "link":
            story.link(170, "n1", "n2")
        case "leader":
            story.say(170, "n1", "raft.leader.found", leader="b")
        case "witness":
            story.say(100, "n2", "peer.link.lost", "n1", end="silent", direction="in")
    assert "still lost" not in story.text


@pytest.mark.parametrize("is_asked", [False, True])
def test_the_log_of_the_one_member_needs_the_present(is_asked):
    story = alone()
    explainer = Explainer()
    if is_asked:
        explainer.present["c1"] = Present(1200, "No quorum", False, {}, frozenset(), frozenset({"n1"}))
    for line in story.lines:
        if line["node"] == "n1":
            explainer.feed(line)
    assert any("The quorum is still lost." in one.summary for one in explainer.incidents()) == is_asked


def crashes(*times):
    """Each is a member, its last life, and its next start."""
    story = Story(3)
    boots = Counter()
    for node, alive_s, at_s in times:
        boots[node] += 1
        story.start(at_s, node, boot=boots[node] + 1)
        fields = {"boot": boots[node] + 1, "ms": (at_s - alive_s) * 1000, "state": "serving", "cluster_id": "c1"}
        story.say(at_s, node, "node.downtime.measured", **fields)
    story.go_on(2000)
    return [one for one in read(story.lines)[0] if one.kind == "member_died"]


def test_a_crash_loop_is_one_incident():
    (loop,) = crashes(("n3", 100, 103), ("n3", 110, 117), ("n3", 120, 124))
    assert loop.summary == (
        "The process of n3 died without a clean shutdown. That happened 3 times in 24.0 s. "
        "Each time, the member was back within 7.0 s."
    )
    assert (loop.node, loop.began_s, loop.ended_s) == ("n3", 1100, 1124)
    assert loop.intervals == ((1100, 1103), (1110, 1117), (1120, 1124))
    assert loop.advice.startswith("Check on the host of n3")
    assert sum(line["event"] == "node.downtime.measured" for line in loop.evidence) == 3


@pytest.mark.parametrize("last", [("n2", 120, 124), ("n3", 500, 504)], ids=["another member", "much later"])
def test_other_crashes_stay_apart(last):
    assert len(crashes(("n3", 100, 103), ("n3", 110, 117), last)) == 3


@pytest.mark.parametrize(
    ("size", "operation", "at_s", "boot", "is_setup"),
    [
        (1, "auth_enable", 9, 2, True),
        (1, "user_add", 9, 2, False),
        (1, "auth_enable", 1, 2, False),
        (1, "auth_enable", 9, 3, False),
        (2, "auth_enable", 9, 2, False),
    ],
)
def test_the_restart_of_init_is_no_incident(size, operation, at_s, boot, is_setup):
    story = Story(size)
    story.say(at_s, "n1", "client.access.changed", operation=operation)
    story.say(10, "n1", "node.shutdown.started", reason="SIGTERM")
    story.start(11, "n1", boot=boot)
    story.say(11.1, "n1", "raft.election.won", term=2)
    story.go_on(100)
    assert ("member_restarted" in story.kinds) != is_setup
    assert (story.kinds == []) == is_setup


def test_a_lost_lock_names_the_length_of_a_blackout_as_a_bound():
    story = Story(3)
    for name in story.names:
        restart(story, 160, name, 100)
    story.say(161, "n1", "raft.election.won", term=2)
    expired = {"ttl_s": 3, "silent_ms": 3100, "locks": ["job"], "counted_from": "election"}
    story.say(164.1, "n1", "lease.holder.expired", term=2, **expired)
    ((_, summary),) = told(story, "lock_lost")
    assert "it had no leader for at most 61.0 s" in summary


def test_a_refusal_whose_end_a_crash_has_taken_is_not_called_lasting():
    story = Story(3)
    story.say(90, "n1", "peer.hello.refused", name="n2", code="not-ready", reason="no cluster yet", began=True)
    restart(story, 160, "n1", 120)
    assert told(story, "peer_refused") == []


@pytest.mark.parametrize(("fields", "has_paused"), [({}, True), ({"uptime_ms": 1_000}, False)])
def test_a_power_cut_may_have_taken_the_line_that_names_the_next_leader(fields, has_paused):
    story = Story(3)
    for name in story.names:
        story.say(100, name, "raft.leader.lost", leader="a")
        restart(story, 101.4, name, 100, **fields)
    story.say(101.5, "n1", "raft.election.won", term=3)
    assert bool(re.search(r"Writes paused for at least 1\.[45] s", story.text)) == has_paused, story.text


@pytest.mark.parametrize(("fields", "has_paused"), [({}, True), ({"uptime_ms": 1_000}, False)])
def test_a_power_cut_may_have_taken_the_lines_of_a_finished_start(fields, has_paused):
    story = Story(2)
    story.lose_log("n1")
    story.start(100, "n2", boot=2)
    story.lines.pop()
    story.start(120, "n2", boot=3)
    story.say(120, "n2", "node.downtime.measured", boot=3, ms=17_000, state="serving", cluster_id="c1", **fields)
    story.say(120.1, "n2", "raft.election.won", term=3)
    assert ("Writes paused for at least 20" in story.text) == has_paused, story.text


def test_a_power_cut_soon_after_a_restart_is_no_part_of_it():
    story = Story(2)
    restart(story, 102, "n1", 100)
    story.say(103, "n1", "raft.election.won", term=2)
    restart(story, 130, "n2", 105, uptime_ms=9_000)
    story.say(131, "n1", "raft.election.won", term=3)
    (began_s, summary), *_ = told(story, "quorum_lost")
    assert began_s == 100
    assert summary.startswith(
        "With n1 down, too few voters were running for a quorum. The cluster had no leader for at most 3.0 s."
    )


def test_a_handover_does_not_hide_the_stop_of_a_majority():
    story = Story(3)
    for name in ("n1", "n2"):
        story.say(100, name, "node.shutdown.started", reason="SIGTERM")
    story.say(100.03, "n3", "raft.election.won", term=2)
    for name in ("n1", "n2"):
        story.say(100.1, name, "node.shutdown.finished", term=2)
    story.say(101.1, "n3", "raft.leader.lost", leader="c", term=2, reason_code=ReasonCode.QUORUM_UNHEARD)
    for name in ("n1", "n2"):
        story.start(116, name, boot=2)
    story.say(116.28, "n3", "raft.election.won", term=3)
    story.go_on(200)
    ((_, summary),) = told(story, "quorum_lost")
    cause = "Without n1 and n2, too few of the 3 voters could reach each other to form a quorum."
    assert f"{cause} Writes paused for 16.0 s." in summary


def test_a_leader_in_the_middle_of_two_stops_divides_the_outage():
    story = Story(3)
    for name in ("n1", "n2"):
        story.say(100, name, "node.shutdown.started", reason="SIGTERM")
    story.say(103, "n3", "raft.election.won", term=2)
    for lost_s in (106, 108):
        story.say(lost_s, "n3", "raft.leader.lost", leader="c", term=2, reason_code=ReasonCode.QUORUM_UNHEARD)
    for name in ("n1", "n2"):
        story.say(105, name, "node.shutdown.finished")
        story.start(116, name, boot=2)
    story.say(116, "n3", "raft.election.won", term=3)
    story.go_on(200)
    assert [began_s for began_s, _ in told(story, "quorum_lost")] == [100, 105]


@pytest.mark.parametrize(("fields", "is_said"), [({}, True), ({"uptime_ms": 9_000}, False)])
def test_a_power_cut_may_have_taken_the_line_about_a_return(fields, is_said):
    story = Story(3)
    story.say(100, "n1", "peer.link.lost", "n2", direction="in", end="peer", reason_code=ReasonCode.NODE_STOPPED)
    story.say(100, "n1", "peer.process.gone", "n2")
    restart(story, 160, "n1", 103, **fields)
    story.lose_log("n2")
    story.lose_log("n3")
    ((_, summary),) = told(story, "member_restarted")
    assert ("It has not come back" in summary) == is_said
