"""Many short stalls look like a cut network to Raft, but only the first of them gets a line."""

import pytest

from coord.reasons import ReasonCode
from tests.explain.rules.test_blackouts import told
from tests.explain.test_doubt import Story


@pytest.mark.parametrize(("stalls", "is_blamed"), [("none", True), ("lasting", False), ("over", True)])
def test_the_network_is_not_blamed_while_a_member_keeps_stalling(stalls, is_blamed):
    story = Story()
    if stalls != "none":
        story.say(20, "n1", "lease.clock.delayed", ms=80, began=True)
    if stalls == "over":
        ended = {"condition": "lease.clock.delayed", "began_seq": story.seq["n1"], "count": 1, "ms": 80}
        story.say(30, "n1", "log.condition.ended", lasted_ms=0, quiet_ms=10_000, ended_by="quiet", **ended)
    story.say(100, "n1", "raft.quorum.lost", heard=["a"], quorum=2)
    story.say(100, "n1", "raft.leader.lost", leader="a", reason_code=ReasonCode.QUORUM_UNHEARD)
    story.say(101, "n2", "raft.leader.lost", leader="a", reason_code=ReasonCode.ELECTION_TIMEOUT)
    story.say(102, "n1", "raft.election.won", term=2)
    story.say(102, "n2", "raft.leader.found", leader="a", term=2)
    story.go_on(200)
    assert bool(told(story, "partition")) == is_blamed
