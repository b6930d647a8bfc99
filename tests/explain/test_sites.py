"""`coord explain` on members that are far apart."""

from __future__ import annotations

import pytest

from tests.explain.test_doubt import Story
from tests.explain.test_evidence import kinds, read


def far(*pairs: str) -> Story:
    story = Story(3)
    for pair in pairs:
        one, other = pair.split()
        story.say(5, one, "peer.distance.measured", other, ms=80.2)
    return story


def elect_n2(story: Story, at_s: float, term: int, later_s: float) -> None:
    story.say(at_s, "n2", "raft.election.started", pre=False, term=term)
    story.say(at_s + later_s, "n3", "raft.vote.granted", pre=False, candidate="b", term=term)
    story.say(at_s + 0.04, "n2", "raft.vote.received", pre=False, voter="c", term=term)
    story.say(at_s + 0.2, "n2", "raft.election.won", term=term)
    story.say(at_s + 0.2 + later_s, "n3", "raft.leader.found", leader="b", term=term)


def test_the_pause_is_told_although_a_follower_seems_to_know_the_winner_first() -> None:
    story = far()
    story.say(9.8, "n1", "node.process.failed", error="DiskError")
    for name in ("n2", "n3"):
        story.say(9.9, name, "raft.leader.lost", leader="a")
    elect_n2(story, 10, 2, -0.01)
    assert "Writes paused for" in story.text


def test_round_trips_are_told_and_explain_a_move() -> None:
    story = far("n1 n2", "n3 n1", "n2 n3")
    story.say(6, "n2", "peer.distance.measured", "n3", ms=1)
    story.say(29.9, "n1", "raft.leader.far", to="b", ms=80.2, to_ms=1.0)
    story.say(29.9, "n1", "raft.transfer.started", to="b")
    elect_n2(story, 30, 2, 0.001)
    incidents, explainer = read(story.lines)
    assert incidents == []
    assert explainer.notes == [
        "Round-trip times between members, as last logged: 80 ms between n1 and n2; 80 ms between n1 and n3."
    ]
    assert explainer.changes[-1].summary.endswith("A round trip to a quorum took 80 ms from n1, and 1 ms from n2.")


@pytest.mark.parametrize(
    ("pairs", "apart_s", "is_site"),
    [
        (("n3 n1", "n3 n2"), 0.5, True),
        (("n3 n1", "n3 n2"), 3, False),
        (("n3 n1",), 0.5, False),
        (("n3 n1", "n3 n2", "n1 n2"), 0.5, False),
    ],
)
def test_a_lost_site_is_one_incident(pairs: tuple[str, ...], apart_s: float, is_site: bool) -> None:
    story = far(*pairs)
    story.say(10, "n3", "raft.leader.lost", leader="a")
    for name, at_s in (("n1", 10), ("n2", 10 + apart_s)):
        story.say(at_s, name, "node.process.failed", error="DiskError")
        story.say(at_s, "n3", "peer.process.gone", name)
    story.say(60, "n3", "wal.segment.rolled")
    deaths = [] if is_site else [("member_died", "n1"), ("member_died", "n2")]
    assert kinds(read(story.lines)[0]) == [*deaths, ("quorum_lost", None)]
    together = "n1 and n2 became unavailable at the same time. Their round trip to the other members is 80 ms"
    assert (together in story.text) == is_site


@pytest.mark.parametrize(("caught_up_s", "found"), [(40, []), (3, ["warning"]), (None, ["warning"])])
def test_a_slow_join_that_succeeds_is_no_incident(caught_up_s: float | None, found: list[str]) -> None:
    story = far()
    steps = {1: "node.arrival.joined", 5: "node.service.suspended", caught_up_s: "cluster.member.published"}
    for at_s in sorted(filter(None, steps)):
        story.say(at_s, "n3", steps[at_s], "n3")
    assert story.kinds == found
