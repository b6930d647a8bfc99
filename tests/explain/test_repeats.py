"""`coord explain` on faults that repeat: each is one incident, and no outage."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from coord.cli.commands.nodes.dev.explanations import Explanations
from tests.explain.test_explain import Line, explain, line

NAMES = ("n1", "n2", "n3")
MTU = "Check the MTU and packet loss between {}: small packets may pass while large ones do not."


def cluster(*lines: Line, names: Iterable[str] = NAMES, until_s: float = 2000) -> list[Line]:
    frame = [line(0, name, "raft.state.restored", voters=list(names)) for name in names]
    frame += [line(until_s, name, "wal.segment.rolled") for name in names]
    frame += [line(1, name, "raft.leader.found", leader="n1") for name in names if name != "n1"]
    return [*frame, line(1, "n1", "raft.election.won"), *lines]


def cut(at_s: float, one: str = "n1", other: str = "n3") -> list[Line]:
    """The link is silent for 3 s, and up again at once."""
    lost = {"end": "silent", "silent_ms": 3000}
    return [
        line(at_s + 3, one, "peer.link.lost", name=other, direction="out", **lost),
        line(at_s + 3, other, "peer.link.lost", name=one, direction="in", **lost),
        line(at_s + 3.01, one, "peer.link.opened", name=other),
        line(at_s + 3.01, other, "peer.link.accepted", name=one),
    ]


def stalls(node: str, count: int, total_ms: float, lasted_s: float = 30, **fields: object) -> list[Line]:
    """The first takes from 10 to 11 s, and the longest 1.5 s."""
    counts = {"count": count, "total_ms": total_ms, "lasted_ms": lasted_s * 1000, "quiet_ms": 5000}
    ended = {"condition": "loop.wake.delayed", "began_seq": 3, "ms": 1500, **counts, **fields}
    first = line(11, node, "loop.wake.delayed", ms=1000, began=True, **fields)
    return [first, line(16 + lasted_s, node, "log.condition.ended", **ended)]


def expiry(at_s: float, **fields: object) -> Line:
    usual = {"ttl_s": 10, "silent_ms": 18_000, "stalled_ms": 8000, "locks": ["job"], "counted_from": "renewal"}
    return line(at_s, "n1", "lease.holder.expired", **usual | fields)


def times(incident) -> list[tuple]:
    return [tuple(at_s and round(at_s - 1000, 2) for at_s in one) for one in incident.intervals]


def accepted_too_late() -> list[Line]:
    """The dials of n1 time out from 14 to 24 s. n3 accepts three of them afterwards."""
    dials = {"name": "n3", "error": "no answer to the hello within 2 s"}
    ended = {"condition": "peer.link.failed", "count": 4, "lasted_ms": 10_000, "ended_by": "event"}
    lines = [line(14, "n1", "peer.link.failed", began=True, **dials)]
    for at_s in (15, 18, 21):
        lines.append(line(at_s, "n3", "peer.link.accepted", name="n1"))
        lines.append(
            line(at_s + 0.3, "n3", "peer.link.lost", name="n1", direction="in", end="broken", reason="end of stream")
        )
    lines += [line(24, "n3", "peer.link.accepted", name="n1"), line(24.01, "n1", "peer.link.opened", name="n3")]
    return [*lines, line(24.02, "n1", "log.condition.ended", **ended, **dials)]


def test_links_that_are_accepted_after_their_dials_have_timed_out_are_no_new_cuts() -> None:
    *lines, ended = accepted_too_late()
    assert explain(cluster(*lines, ended | {"began_seq": 3})) == []
    (link,) = explain(cluster(*cut(10)[:2], *lines, ended | {"began_seq": 4}))
    assert times(link) == [(10, 24)]


def test_repeats_on_one_link_are_one_incident() -> None:
    (link,) = explain(cluster(*cut(10), *cut(20), *cut(300)))
    assert link.summary == (
        "n1 and n3 could not reach each other. That happened 3 times in 5 min. The leader did not change."
    )
    assert (link.kind, link.node, link.advice) == ("partition", None, MTU.format("n1 and n3"))
    assert times(link) == [(10, 13.01), (20, 23.01), (300, 303.01)]
    assert (link.began_s, link.ended_s) == (link.intervals[0][0], link.intervals[-1][1])
    assert len(link.evidence) == 12
    assert link.as_json()["intervals"][1] == {
        "began": "1970-01-01T00:17:00.000000Z",
        "ended": "1970-01-01T00:17:03.010000Z",
    }


@pytest.mark.parametrize(
    "lines",
    [
        [*cut(10), *cut(20)],
        [*cut(10), *cut(20), *cut(400)],
        [*cut(10), *cut(20, "n2"), *cut(30, "n1", "n2")],
    ],
)
def test_two_cuts_and_those_far_apart_or_of_other_links_stay_apart(lines: list[Line]) -> None:
    assert ["It lasted 3.0 s." in one.summary for one in explain(cluster(*lines))] == [True] * (len(lines) // 4)


def test_the_links_of_one_host_are_one_series() -> None:
    both = [one | {"ts": line(33.001 + 0.02 * (n > 1), "", "")["ts"]} for n, one in enumerate(cut(30, "n2"))]
    (links,) = explain(cluster(*cut(10), *cut(20, "n2"), *cut(30), *both))
    assert links.summary.startswith("The connections between n3 and each of n1 and n2 failed. That happened 3 times")
    assert (links.kind, links.node) == ("partition", "n3")


def test_a_link_that_fails_under_one_long_wait_for_a_leader_is_counted() -> None:
    lost = line(11, "n3", "raft.leader.lost", leader="n1", reason_code="election-timeout")
    refused = line(11.01, "n2", "raft.vote.refused", reason_code="leader-heard")
    lines = cluster(lost, refused, *cut(10), *cut(14), *cut(18))
    (link,) = explain([*lines, line(22, "n3", "raft.leader.found", leader="n1")])
    assert ("That happened 3 times in 12.0 s." in link.summary, link.advice) == (True, MTU.format("n1 and n3"))
    (link,) = explain([*lines, *cut(100)])
    assert ("It is still ongoing." in link.summary, times(link)) == (True, [(10, None)])


def test_a_series_without_the_other_log_claims_no_cause() -> None:
    (link,) = explain([one for one in cluster(*cut(10), *cut(20), *cut(30)) if one["node"] != "n3"])
    assert (link.kind, link.node, len(link.intervals)) == ("unknown", "n3", 3)
    check = "Check that n3 is running and reachable, and run 'coord explain' with its log too."
    assert link.advice == f"{MTU.format('n1 and n3')} {check}"


def test_a_time_that_no_log_proves_is_counted_but_is_no_interval() -> None:
    lines = cluster(*cut(10), *cut(20), until_s=25)
    (link,) = explain([*lines, *(one for one in cut(30) if one["node"] == "n1")])
    assert (link.kind, link.ended_s, times(link)) == ("partition", 1033.01, [(10, 13.01), (20, 23.01)])
    assert "3 times" in link.summary


def test_a_member_that_is_not_back_is_no_part_of_a_series() -> None:
    lines = [one for one in cluster(*cut(10), *cut(20), *cut(30), *cut(40)[:2]) if one["node"] != "n3"]
    assert [one.ended_s for one in explain(lines)] == [1033.01, None]


def test_a_leader_that_changed_between_the_repeats_is_not_their_cost() -> None:
    moved = [line(100, "n1", "raft.transfer.started"), line(100.1, "n2", "raft.election.won", term=7)]
    lost = [line(100.05, "n2", "raft.leader.lost", leader="n1"), line(200, "n1", "raft.election.won", term=8)]
    link, *_ = explain(cluster(*cut(10), *cut(20), *cut(300), *moved, *lost))
    assert "took over" not in link.summary


@pytest.mark.parametrize(
    ("count", "total_ms", "last_s"), [(2, 2500, 1.5), (3, 3700, 1.2), (11, 11_000, 0.8), (11, 99_000, 1.5)]
)
def test_only_the_first_and_the_last_stall_have_known_times(count: int, total_ms: float, last_s: float) -> None:
    (pause,) = explain(cluster(*stalls("n1", count, total_ms), names=["n1"]))
    assert pause.summary.startswith(f"n1 did not run for 1.5 s. It stalled {count} times in 31.0 s.")
    assert times(pause) == [(10, 11), (41 - last_s, 41)]


@pytest.mark.parametrize("cause", ["processor", "disk", "work"])
@pytest.mark.parametrize("names", [["n1"], NAMES])
def test_stalls_are_not_added_up_to_an_outage(names: list[str], cause: str) -> None:
    lines = cluster(*(one for name in names for one in stalls(name, 20, 20_000, cause=cause)), expiry(30), names=names)
    incidents = explain(lines)
    (loss,) = [one for one in incidents if one.kind == "lock_lost"]
    assert loss.facts.cause.why == "unknown"
    assert all(ended_s - began_s < 2 for one in incidents if one is not loss for began_s, ended_s in one.intervals)


@pytest.mark.parametrize(("silent_ms", "away"), [(10_000, "the logs do not show why"), (19_000, "answered for 4.8 s")])
def test_one_long_stall_among_short_ones_is_an_outage_of_its_own_length(silent_ms: float, away: str) -> None:
    lines = [line(at_s, "n1", "loop.wake.delayed", ms=ms) for at_s, ms in ((10.6, 1000), (15.5, 4800), (20, 1000))]
    incidents = explain(cluster(*lines, expiry(28, silent_ms=silent_ms, ttl_s=8), names=["n1"]))
    assert [away in one.summary for one in incidents if one.kind == "lock_lost"] == [True]


def test_an_election_after_many_stalls_is_not_dated_from_the_first() -> None:
    elected = [line(41, "n2", "raft.leader.lost", leader="n1"), line(41.1, "n2", "raft.election.won", term=7)]
    expired = expiry(51.1, silent_ms=10_000, stalled_ms=0, counted_from="election", term=7) | {"node": "n2"}
    pause, loss = explain(cluster(*stalls("n1", 11, 11_000), *elected, expired))
    assert ("n2 took over" in pause.summary, "The cluster was away" in loss.summary) == (True, False)


def test_a_disk_that_fills_again_was_not_full_in_between() -> None:
    steps = ((10, "full"), (11, "cleared"), (15, "full"), (16, "cleared"))
    lines = [line(at_s, "n1", f"alarm.disk.{what}", name="n2", role="leader") for at_s, what in steps]
    (disk,) = explain(cluster(*lines))
    assert (disk.summary, times(disk)) == ("The disk of n2 became full 2 times.", [(10, 11), (15, 16)])
    (disk,) = explain(cluster(*lines[:2]))
    assert (disk.summary, times(disk)) == ("The disk of n2 was full for 1.0 s.", [(10, 11)])
    assert "outside its data directory" in disk.advice


def test_coord_dev_does_not_repeat_the_warnings_that_it_has_shown() -> None:
    dev = Explanations()
    for one in (line(10, "n1", "backup.file.failed"), line(10, "n1", "loop.wake.delayed", ms=2000)):
        dev.explainer.feed(one)
    dev.follow(1009)
    assert [[one.kind for one in dev.news(at_s)] for at_s in (1011, 1012)] == [[], ["member_paused"]]


def test_a_series_takes_in_the_later_faults_of_one_of_its_links() -> None:
    (links,) = explain(cluster(*cut(10), *cut(10.002, "n2"), *cut(20), *cut(30, "n2")))
    assert (links.node, len(links.intervals)) == ("n3", 3)


def test_unknown_faults_of_different_lengths_stay_unknown() -> None:
    longer = [one | {"silent_ms": 4000} for one in cut(30)]
    (link,) = explain([one for one in cluster(*cut(10), *cut(20), *longer) if one["node"] != "n3"])
    assert link.kind == "unknown"
    assert link.summary.startswith("The connection between n1 and n3 failed. Cause unknown. That happened 3 times")
