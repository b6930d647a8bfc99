"""S31, S33, S34: how a voter votes that may have forgotten something, and what it learns from the others first."""

from __future__ import annotations

import pytest

from coord.protocol.peer.messages import (
    VOTE_GRANTED,
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    ReadIndexRequest,
    VoteReply,
    VoteRequest,
)
from coord.protocol.peer.rollback_evidence import RollbackEvidence
from coord.raft.vote_guard import VoteGuard
from coord.types import Role
from tests.raft.rig import OPTIONS, Rig, voters


def ask(rig: Rig, sender: int, *, last_index: int, last_term: int, term: int = 2) -> str | None:
    """Ask for a pre-vote; return the refusal, empty for a vote, None for no answer yet."""
    rig.take(VoteReply)
    rig.step(VoteRequest(sender, 1, term, last_index, last_term, True, False))
    replies = rig.take(VoteReply)
    return replies[0].refusal if replies else None


def test_a_guarded_voter_refuses_a_log_that_lacks_a_committed_entry() -> None:
    rig = Rig.make(terms=(1, 1))
    assert ask(rig, 2, last_index=2, last_term=1) == VOTE_GRANTED
    rig.raft.on_evidence(3, RollbackEvidence((1, 5), (1, 6)))
    rig.raft.report_unreachable(3)
    refusal = ask(rig, 2, last_index=4, last_term=1)
    assert refusal == "the candidate's log is missing entry 5 of term 1, which is committed"
    for _ in range(3 * OPTIONS.election_ticks):
        rig.raft.tick()
    assert ask(rig, 2, last_index=4, last_term=1) == refusal, "time does not change that"
    assert ask(rig, 2, last_index=5, last_term=1) == VOTE_GRANTED


def test_a_guarded_voter_does_not_campaign_without_the_committed_entries() -> None:
    rig = Rig.make(terms=(1, 1))
    rig.raft.on_evidence(3, RollbackEvidence((1, 5), (1, 5)))
    rig.raft.campaign("test")
    assert rig.role is Role.FOLLOWER


def test_a_guarded_voter_does_not_vote_in_a_term_that_had_a_leader() -> None:
    """Its disk may have forgotten a vote. A second leader in that term would write different entries."""
    rig = Rig.make(terms=(1, 1))
    rig.raft.on_evidence(3, RollbackEvidence((1, 2), (4, 3)))
    rig.raft.report_unreachable(3)
    rig.take(VoteReply)
    rig.step(VoteRequest(2, 1, 4, 9, 1, False, False))
    assert [reply.refusal for reply in rig.take(VoteReply)] == ["the voter already voted for 1 in this term"]
    assert ask(rig, 2, last_index=9, last_term=1, term=5) == VOTE_GRANTED


def test_a_leader_that_lacks_a_committed_entry_steps_down() -> None:
    rig = Rig.make().lead(2, 3)
    rig.raft.on_evidence(3, RollbackEvidence((rig.term, 1), (rig.term, 1)))
    assert rig.role is Role.LEADER, "it has that entry"
    rig.raft.on_evidence(3, RollbackEvidence((rig.term, 50), (rig.term, 50)))
    assert rig.role is Role.FOLLOWER


def test_a_guarded_voter_prefers_the_longest_log_of_a_reachable_voter() -> None:
    """The member with the longest log may not know what is committed. But a dead member must not block an election."""
    rig = Rig.make(terms=(1, 1))
    rig.raft.on_evidence(3, RollbackEvidence((0, 0), (1, 6)))
    assert (
        ask(rig, 2, last_index=4, last_term=1)
        == "a reachable voter has a more up-to-date log than the candidate: it ends with entry 6 of term 1"
    )
    rig.raft.report_unreachable(3)
    assert ask(rig, 2, last_index=4, last_term=1) == VOTE_GRANTED


def test_the_preference_lasts_while_that_voter_answers() -> None:
    """It may be slow to campaign, and still be the only one with an acknowledged write."""
    rig = Rig.make(terms=(1, 1))
    rig.raft.on_evidence(3, RollbackEvidence(last=(1, 6)))
    rig.tick(5 * OPTIONS.election_ticks)
    rig.raft.report_unreachable(3)
    rig.raft.on_evidence(3, RollbackEvidence(last=(1, 6)))
    assert ask(rig, 2, last_index=4, last_term=1)


def test_the_preferred_log_is_capped_by_the_voters_first_and_current_last_index() -> None:
    rig = Rig.make(terms=(1, 1))
    rig.raft.on_evidence(3, RollbackEvidence(last=(1, 6)))
    rig.raft.on_evidence(3, RollbackEvidence(last=(1, 9)))
    assert ask(rig, 2, last_index=6, last_term=1) == VOTE_GRANTED
    assert ask(rig, 3, last_index=3, last_term=1) == VOTE_GRANTED, "a leader has cut its log since"


def test_a_guarded_voter_prefers_a_voter_that_its_old_configuration_lacks() -> None:
    rig = Rig.make(voters(1, 2, 3, learners=(4,)), terms=(1, 1))
    rig.raft.on_evidence(4, RollbackEvidence(last=(1, 6), is_voter=True))
    assert ask(rig, 2, last_index=4, last_term=1)


@pytest.mark.parametrize("how", ["told", "time"])
def test_a_guarded_voter_confirms_nothing_before_it_has_heard_the_others(how: str) -> None:
    rig = Rig.make(terms=(1, 1))
    rig.raft.await_peers()
    rig.raft.read_index(7)
    rig.step(VoteRequest(2, 1, 2, 2, 1, True, False), Heartbeat(2, 1, 1, 0, 5), Append(2, 1, 1, 2, 1, 0, [(3, 1, b"")]))
    rig.raft.campaign("test")
    rig.raft.on_evidence(2, RollbackEvidence(last=(1, 2)))
    rig.raft.report_unreachable(3)
    rig.tick(OPTIONS.election_ticks - 1)
    rig.sync()
    assert not rig.sent, "member 3 has not answered, and may be starting too"
    if how == "told":
        rig.raft.on_evidence(3, RollbackEvidence(last=(1, 2)))
    else:
        rig.tick()
    rig.sync()
    assert {type(message) for message in rig.sent} == {VoteReply, HeartbeatReply, AppendReply, ReadIndexRequest}
    assert [reply.refusal for reply in rig.take(VoteReply)] == [VOTE_GRANTED], "what was held is answered"


def test_a_replaced_leader_is_rejected_instead_of_confirmed() -> None:
    rig = Rig.make(terms=(1, 1))
    rig.raft.await_peers()
    rig.step(Heartbeat(2, 1, 1, 0, 5))
    rig.raft.on_evidence(2, RollbackEvidence(last=(1, 2), term=1))
    rig.raft.on_evidence(3, RollbackEvidence(last=(1, 2), term=2))
    rig.drain()
    assert rig.sent == [AppendReply(1, 2, 2, 0, is_rejected=True)]
    assert rig.raft.hard_state.vote == 1, "member 3 may still count a vote that this one has forgotten"


@pytest.mark.parametrize("members", [(1,), (1, 2)])
def test_a_voter_of_a_small_configuration_first_listens_for_forgotten_members(members: tuple[int, ...]) -> None:
    rig = Rig.make(voters(*members), terms=(1, 1))
    rig.raft.await_peers(listen_ticks=12)
    rig.raft.on_evidence(2, RollbackEvidence(last=(1, 2)))
    for tick in range(13):
        rig.raft.campaign("test")
        assert (rig.role is Role.FOLLOWER) == (tick < 12)
        rig.tick()


def test_a_heartbeat_commits_no_tail_of_another_leader() -> None:
    """A leader of 0.2 keeps the match of a follower whose disk was rolled back."""
    rig = Rig.make(terms=(1, 1, 1))
    rig.step(Heartbeat(2, 1, 2, 3, 0))
    assert rig.raft.log.committed == 0


def test_a_leader_finds_out_again_what_a_restarted_follower_holds() -> None:
    rig = Rig.make(terms=(1, 1)).lead(2, 3)
    rig.raft.restarted(2)
    assert rig.raft.match_of(2) == 0
    assert rig.raft.acknowledged()[2] == (2, 3), "what it has acknowledged is still known, with its term"


def test_a_single_voter_waits_for_no_peer() -> None:
    rig = Rig.make(voters(1, learners=(2,)))
    rig.raft.await_peers()
    rig.raft.campaign("test")
    rig.sync()
    assert rig.role is Role.LEADER


def test_learners_and_blank_members_cannot_lead_and_are_not_waited_for() -> None:
    rig = Rig.make(voters(1, 2, 3, learners=(4,), blank=(3,)), terms=(1, 1))
    for member in (3, 4):
        rig.raft.on_evidence(member, RollbackEvidence((0, 0), (1, 9)))
    assert ask(rig, 2, last_index=2, last_term=1) == VOTE_GRANTED


def test_a_forgotten_member_is_asked_again_where_its_log_ends() -> None:
    rig = Rig.make().lead(2, 3)
    rig.raft.propose(b"a")
    rig.sync()
    rig.ack(2)
    assert rig.raft.acknowledged()[2][1] > 0
    rig.raft.forget(2)
    assert 2 not in rig.raft.acknowledged()
    assert rig.raft.match_of(2) == 0


def test_planted_vote_without_the_guard(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(VoteGuard, "refusal", lambda self, last: "")
    with pytest.raises(AssertionError):
        test_a_guarded_voter_refuses_a_log_that_lacks_a_committed_entry()
