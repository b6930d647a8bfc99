"""A member that still has no leader is shown, unless a lasting fault explains that, or its log is cut short."""

from __future__ import annotations

from tests.explain.test_doubt import Story
from tests.explain.test_evidence import read

MISSING = "cluster.leader.missing"
MOVED = "the others do not reach n3"


def moved() -> Story:
    """n3 is restarted, and then finds no leader."""
    story = Story(3)
    story.say(10, "n3", "node.shutdown.started", reason="SIGTERM")
    story.say(10.1, "n3", "node.shutdown.finished")
    story.start(12, "n3", boot=2)
    story.say(13, "n3", MISSING, ms=1000.0, reason=MOVED, began=True)
    return story


def end(story: Story, at_s: float, node: str) -> None:
    story.say(at_s, node, "log.condition.ended", condition=MISSING, began_seq=story.seq[node], count=1, ms=1000.0)


def test_it_is_shown_after_a_restart_that_is_over_and_earlier_ones_stay_folded() -> None:
    story = moved()
    story.say(3, "n2", MISSING, ms=1000.0, reason="an election", began=True)
    end(story, 3.2, "n2")
    incidents, explainer = read(story.lines)
    assert [(one.kind, one.node) for one in incidents] == [("member_restarted", "n3"), ("warning", "n3")]
    assert MOVED in incidents[1].summary
    assert [one.node for one in explainer.warnings] == ["n2"]


def test_it_is_not_shown_if_it_has_ended() -> None:
    story = moved()
    end(story, 13.5, "n3")
    assert story.kinds == ["member_restarted"]


def test_it_is_not_shown_if_its_end_may_be_among_missing_lines() -> None:
    cut = moved()
    cut.link(20, "n1", "n3", boot=2)
    gap = moved()
    gap.seq["n3"] += 2
    gap.go_on(20)
    assert cut.kinds == gap.kinds == ["member_restarted"]


def test_it_is_not_shown_for_a_removed_member() -> None:
    story = moved()
    story.say(30, "n1", "cluster.member.removed", "n3", role="leader")
    assert story.kinds == ["member_restarted"]


def without_quorum() -> Story:
    story = Story(3)
    for name in ("n1", "n2"):
        story.say(10, name, "node.shutdown.started", reason="SIGTERM")
        story.say(10.1, name, "node.shutdown.finished")
        story.say(10.1, "n3", "peer.process.gone", name)
    story.say(10.2, "n3", "raft.leader.lost", leader="a")
    story.say(11.2, "n3", MISSING, ms=1000.0, reason=MOVED, began=True)
    story.say(15, "n3", "wal.segment.rolled")
    return story


def test_it_is_not_repeated_beside_a_quorum_loss_that_lasts() -> None:
    kinds = without_quorum().kinds
    assert "quorum_lost" in kinds
    assert "warning" not in kinds


def test_it_is_shown_if_the_others_have_their_quorum_back() -> None:
    story = without_quorum()
    for name in ("n1", "n2"):
        story.start(16, name, boot=2)
    story.say(17, "n1", "raft.election.won", term=2)
    story.say(17, "n2", "raft.leader.found", leader="a", term=2)
    assert {"quorum_lost", "warning"} <= set(story.kinds)
