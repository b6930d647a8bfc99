"""Elections, one rule per test: thesis §3.4, §3.6.1, §4.2.3, §9.6; S1, S12."""

from __future__ import annotations

from coord.protocol.peer.messages import Append, AppendReply, Heartbeat, VoteReply, VoteRequest
from coord.raft.types import HardState
from coord.types import Role

from .rig import Rig, log_of, voters


def test_a_pre_vote_comes_first_and_raises_no_term() -> None:
    rig = Rig.make(terms=[1, 2])

    rig.tick(10)

    assert rig.role is Role.PRE_CANDIDATE
    assert rig.term == 2
    assert rig.take(VoteRequest) == [
        VoteRequest(1, 2, 3, 2, 2, is_pre=True),
        VoteRequest(1, 3, 3, 2, 2, is_pre=True),
    ]


def test_an_isolated_member_does_not_raise_its_term() -> None:
    """Without pre-votes, the term of etcd reached 62."""
    rig = Rig.make(terms=[1])

    rig.tick(500)

    assert rig.term == 1
    assert rig.role is Role.PRE_CANDIDATE


def test_votes_are_requested_only_when_the_candidates_own_vote_is_durable() -> None:
    """After a crash the member could forget the term. A shorter log could then win with votes for the longer one."""
    rig = Rig.make(terms=[1])
    rig.tick(10)
    rig.take(VoteRequest)

    rig.step(VoteReply(2, 1, 2, True))
    assert rig.role is Role.CANDIDATE
    assert not rig.take(VoteRequest)

    rig.sync()
    assert [request.to for request in rig.take(VoteRequest)] == [2, 3]
    assert rig.role is Role.CANDIDATE


def test_a_quorum_of_votes_makes_a_leader() -> None:
    rig = Rig.make(terms=[1]).lead(2)

    assert rig.role is Role.LEADER
    assert rig.raft.leader_id == 1
    assert [fields["votes"] for fields in rig.noted("raft.election.won")] == [2]


def test_a_vote_counts_once() -> None:
    rig = Rig.make(voters(1, 2, 3, 4, 5))
    rig.tick(10)

    for _ in range(3):
        rig.step(VoteReply(2, 1, 1, True))

    assert rig.role is Role.PRE_CANDIDATE


def test_only_the_first_answer_of_a_voter_counts() -> None:
    rig = Rig.make(voters(1, 2, 3, 4, 5))
    rig.raft.campaign("test")
    rig.step(VoteReply(2, 1, 1, True), VoteReply(2, 1, 1, True))
    assert rig.role is Role.PRE_CANDIDATE
    rig.step(VoteReply(3, 1, 1, True))
    rig.sync()

    rig.step(VoteReply(2, 1, 1, False), VoteReply(2, 1, 1, False))
    rig.step(VoteReply(3, 1, 1, False, "no"), VoteReply(3, 1, 1, False))

    assert rig.role is Role.CANDIDATE


def test_a_grant_is_for_the_term_that_was_asked_for() -> None:
    rig = Rig.make(terms=[5])
    rig.tick(10)

    rig.step(VoteReply(2, 1, 4, True), VoteReply(3, 1, 9, True))

    assert rig.role is Role.PRE_CANDIDATE


def test_only_voters_count() -> None:
    rig = Rig.make(voters(1, 2, 3, learners=[4]))
    rig.tick(10)

    rig.step(VoteReply(4, 1, 1, True), VoteReply(9, 1, 1, True))

    assert rig.role is Role.PRE_CANDIDATE


def test_a_joint_election_needs_both_majorities() -> None:
    """Thesis §4.3."""
    rig = Rig.make(voters(1, 2, 3, outgoing=[1, 4, 5]))
    rig.tick(10)

    rig.step(VoteReply(2, 1, 1, True), VoteReply(3, 1, 1, True))
    assert rig.role is Role.PRE_CANDIDATE

    rig.step(VoteReply(4, 1, 1, True))
    assert rig.role is Role.CANDIDATE


def test_refusals_of_a_quorum_end_a_campaign() -> None:
    rig = Rig.make()
    rig.tick(10)

    rig.step(VoteReply(2, 1, 0, True, "no"), VoteReply(3, 1, 0, True, "no"))

    assert rig.role is Role.FOLLOWER
    assert rig.noted("raft.election.lost")


def test_one_vote_per_term_is_granted_after_it_is_durable() -> None:
    rig = Rig.make(terms=[1])

    rig.step(VoteRequest(2, 1, 2, 1, 1), VoteRequest(3, 1, 2, 1, 1))

    assert [(reply.to, reply.refusal) for reply in rig.take(VoteReply)] == [
        (3, "the voter already voted for 2 in this term")
    ]
    assert rig.durable == [VoteReply(1, 2, 2, False)]
    assert rig.raft.state_to_save() == HardState(2, 2, 0)


def test_the_same_candidate_is_answered_again() -> None:
    rig = Rig.make(terms=[1])
    rig.step(VoteRequest(2, 1, 2, 1, 1))
    rig.sync()
    rig.take(VoteReply)

    rig.step(VoteRequest(2, 1, 2, 1, 1))
    rig.sync()

    assert rig.take(VoteReply) == [VoteReply(1, 2, 2, False)]


def test_a_log_that_is_behind_gets_no_vote() -> None:
    """Thesis §3.6.1: the log with the later last term is ahead. With equal last terms, the longer log is."""
    rig = Rig.make(terms=[1, 2, 2])

    rig.step(VoteRequest(2, 1, 3, 2, 2, is_pre=True), VoteRequest(3, 1, 3, 9, 1, is_pre=True))
    assert all(reply.refusal for reply in rig.take(VoteReply))

    rig.step(VoteRequest(2, 1, 3, 3, 2, is_pre=True), VoteRequest(3, 1, 3, 1, 3, is_pre=True))
    assert [reply.refusal for reply in rig.take(VoteReply)] == ["", ""]


def test_granting_a_pre_vote_changes_no_state() -> None:
    rig = Rig.make(terms=[1])

    rig.step(VoteRequest(2, 1, 2, 1, 1, is_pre=True), VoteRequest(3, 1, 2, 1, 1, is_pre=True))

    assert [reply.refusal for reply in rig.take(VoteReply)] == ["", ""]
    assert rig.raft.hard_state == HardState(1, 0, 0)


def test_a_voter_that_hears_a_leader_refuses_candidates_and_keeps_its_term() -> None:
    """Thesis §4.2.3: a removed member, or one that was cut off, cannot unseat a leader."""
    rig = Rig.make(terms=[1])
    rig.step(Heartbeat(2, 1, 1, 0, 0))

    rig.step(VoteRequest(3, 1, 2, 5, 1, is_pre=True), VoteRequest(3, 1, 9, 5, 1))

    assert rig.term == 1
    assert {reply.refusal for reply in rig.take(VoteReply)} == {
        "it hears the leader 2, so this voter sees no need for an election"
    }

    rig.tick(9)
    rig.step(VoteRequest(3, 1, 2, 5, 1, is_pre=True))
    assert [reply.refusal for reply in rig.take(VoteReply)] == [
        "it hears the leader 2, so this voter sees no need for an election"
    ]


def test_a_transferee_gets_votes_although_the_leader_is_heard() -> None:
    rig = Rig.make(terms=[1])
    rig.step(Heartbeat(2, 1, 1, 0, 0))

    rig.step(VoteRequest(3, 1, 2, 1, 1, is_transfer=True))
    rig.sync()

    assert rig.take(VoteReply) == [VoteReply(1, 3, 2, False)]


def test_a_leader_refuses_pre_votes() -> None:
    rig = Rig.make(terms=[1]).lead(2)

    rig.step(VoteRequest(3, 1, 9, 9, 9, is_pre=True), VoteRequest(3, 1, 9, 9, 9))

    assert rig.role is Role.LEADER
    assert {reply.refusal for reply in rig.take(VoteReply)} == {"the voter is itself the leader"}


def test_a_leader_without_a_quorum_steps_down() -> None:
    """Thesis §6.2."""
    rig = Rig.make(terms=[1]).lead(2)

    rig.tick(8)
    assert rig.role is Role.LEADER
    rig.beat(3)
    rig.tick(8)
    assert rig.role is Role.LEADER

    rig.tick(2)
    assert rig.role is Role.FOLLOWER
    assert rig.raft.leader_id == 0
    assert rig.noted("raft.quorum.lost")[0]["heard"] == [1]


def test_learners_and_blank_voters_do_not_count_for_check_quorum() -> None:
    rig = Rig.make(voters(1, 2, 3, learners=[4], blank=[3]), terms=[1]).lead(2)

    for _ in range(10):
        rig.tick(2)
        if rig.role is Role.LEADER:
            rig.beat(3)
            rig.beat(4)

    assert rig.role is not Role.LEADER


def test_a_higher_term_ends_a_leadership() -> None:
    rig = Rig.make(terms=[1]).lead(2)

    rig.step(AppendReply(3, 1, 7, 0, is_rejected=True))

    assert (rig.role, rig.term, rig.raft.leader_id) == (Role.FOLLOWER, 7, 0)


def test_a_stale_leader_is_sent_the_current_term() -> None:
    """A leader that was cut off does not know of the new one. Without an answer it would keep its old term forever."""
    rig = Rig.make(terms=[1, 5])

    rig.step(Append(2, 1, 4, 1, 1, 0, ()), Heartbeat(3, 1, 4, 0, 0))

    assert [(reply.term, reply.is_rejected) for reply in rig.take(AppendReply)] == [(5, True), (5, True)]


def test_a_pre_vote_refusal_with_a_higher_term_raises_the_term() -> None:
    rig = Rig.make(terms=[1])
    rig.tick(10)

    rig.step(VoteReply(2, 1, 6, True, "the voter is already in the higher term 6"))

    assert (rig.role, rig.term) == (Role.FOLLOWER, 6)


def test_a_pre_vote_of_a_lower_term_gets_the_current_term() -> None:
    rig = Rig.make(terms=[1, 6])

    rig.step(VoteRequest(2, 1, 3, 9, 2, is_pre=True))

    assert [(reply.term, reply.refusal) for reply in rig.take(VoteReply)] == [
        (6, "the voter is already in the higher term 6")
    ]


def test_blank_members_neither_vote_nor_campaign() -> None:
    """S1: they may have been wiped, and would not know what they had acknowledged before."""
    rig = Rig.make(voters(1, 2, 3, blank=[1]))

    rig.step(VoteRequest(2, 1, 1, 9, 1, is_pre=True), VoteRequest(2, 1, 1, 9, 1))
    rig.sync()
    assert all(reply.refusal for reply in rig.take(VoteReply))

    rig.tick(50)
    assert rig.role is Role.FOLLOWER
    assert not rig.take(VoteRequest)


def test_the_vote_of_a_blank_member_is_not_counted() -> None:
    rig = Rig.make(voters(1, 2, 3, blank=[3]))
    rig.tick(10)

    rig.step(VoteReply(3, 1, 1, True))
    assert rig.role is Role.PRE_CANDIDATE

    rig.step(VoteReply(2, 1, 1, True))
    assert rig.role is Role.CANDIDATE


def test_learners_answer_candidates_and_never_are_one() -> None:
    """A candidate may know a later configuration, in which the learner votes."""
    rig = Rig.make(voters(2, 3, learners=[1]))
    assert rig.role is Role.LEARNER

    rig.tick(50)
    assert rig.role is Role.LEARNER

    rig.step(VoteRequest(2, 1, 1, 0, 0))
    rig.sync()
    assert rig.take(VoteReply) == [VoteReply(1, 2, 1, False)]


def test_committed_entries_are_applied_before_a_campaign() -> None:
    """S12. The postponed campaign is logged once."""
    rig = Rig.make(terms=[1], state=HardState(1, 0, 1))

    rig.tick(30)
    assert rig.role is Role.FOLLOWER
    assert len(rig.noted("raft.election.postponed")) == 1

    rig.apply()
    rig.tick()
    assert rig.role is Role.PRE_CANDIDATE


def test_a_candidate_with_a_slow_disk_keeps_its_term() -> None:
    rig = Rig.make()
    rig.tick(10)
    rig.step(VoteReply(2, 1, 1, True))

    rig.tick(100)

    assert (rig.role, rig.term) == (Role.CANDIDATE, 1)


def test_a_restarted_member_keeps_its_vote() -> None:
    rig = Rig.make(log=log_of(1), state=HardState(2, 3, 0))

    rig.step(VoteRequest(2, 1, 2, 9, 1))
    rig.sync()

    assert [reply.refusal for reply in rig.take(VoteReply)] == ["the voter already voted for 3 in this term"]


def test_a_stopping_member_votes_but_does_not_campaign() -> None:
    rig = Rig.make(terms=[1])
    rig.tick(10)
    rig.raft.stop_campaigning()

    rig.tick(50)
    assert rig.role is Role.FOLLOWER

    rig.step(VoteRequest(2, 1, 2, 1, 1))
    rig.sync()
    assert VoteReply(1, 2, 2, False) in rig.take(VoteReply)
