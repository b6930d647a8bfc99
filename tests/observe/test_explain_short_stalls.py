"""Many short stalls look like a cut network to Raft, but only the first of them gets a line."""

import pytest

from coord.reasons import ReasonCode

from .test_explain_blackouts import told
from .test_explain_doubt import Story


@pytest.mark.parametrize("has_stalled", [True, False])
def test_the_network_is_not_blamed_while_a_member_keeps_stalling(has_stalled):
    story = Story()
    if has_stalled:
        story.say(97, "n1", "lease.clock.delayed", ms=80, began=True)
    story.say(100, "n1", "raft.quorum.lost", heard=["a"], quorum=2)
    story.say(100, "n1", "raft.leader.lost", leader="a", reason_code=ReasonCode.QUORUM_UNHEARD)
    story.say(101, "n2", "raft.leader.lost", leader="a", reason_code=ReasonCode.ELECTION_TIMEOUT)
    story.say(102, "n1", "raft.election.won", term=2)
    story.say(102, "n2", "raft.leader.found", leader="a", term=2)
    story.go_on(200)
    assert bool(told(story, "partition")) != has_stalled
