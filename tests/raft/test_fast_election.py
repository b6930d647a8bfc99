"""Fast elections: campaigns that do not wait for the election timeout (S10)."""

from __future__ import annotations

import pytest

from coord.protocol.peer.messages import Heartbeat, VoteReply, VoteRequest
from coord.raft.options import RaftOptions
from coord.types import Role

from .rig import Rig, voters


def following(member: int, leader: int, configuration_of: int = 5) -> Rig:
    """Return a member of five that hears a leader in term 1, and whose links are all up."""
    members = range(1, configuration_of + 1)
    rig = Rig.make(voters(*members), terms=[1], member=member)
    for other in members:
        if other != member:
            rig.raft.link_up(other)
    rig.step(Heartbeat(leader, member, 1, 0, 0))
    rig.sent.clear()
    return rig


def test_a_refused_port_clears_the_leader_so_that_pre_votes_are_granted() -> None:
    rig = following(3, leader=1)

    rig.raft.link_broken(1, True)

    assert rig.raft.leader_id == 0
    rig.step(VoteRequest(2, 3, 2, 1, 1, is_pre=True))
    assert [reply.refusal for reply in rig.take(VoteReply)] == [""]


def test_a_link_that_breaks_under_a_living_leader_changes_nothing() -> None:
    """Otherwise a middlebox that resets idle links would cause a change of leader each time."""
    rig = following(3, leader=1)

    rig.raft.link_broken(1, False)
    rig.raft.link_up(1)
    rig.raft.link_broken(2, True)
    rig.tick(5)

    assert rig.raft.leader_id == 1
    assert rig.role is Role.FOLLOWER
    rig.step(VoteRequest(2, 3, 2, 1, 1, is_pre=True))
    assert rig.take(VoteReply)[0].refusal


@pytest.mark.parametrize(("member", "leader", "ticks"), [(2, 1, 0), (3, 1, 1), (5, 1, 3), (1, 5, 0), (4, 2, 2)])
def test_the_rank_is_the_position_among_the_remaining_voters(member: int, leader: int, ticks: int) -> None:
    rig = following(member, leader)

    rig.raft.link_broken(leader, True)
    for _ in range(ticks):
        assert rig.role is Role.FOLLOWER
        rig.tick()

    assert rig.role is Role.PRE_CANDIDATE
    assert {request.to for request in rig.take(VoteRequest)} == {1, 2, 3, 4, 5} - {member}


def test_granting_a_vote_cancels_the_fast_election() -> None:
    rig = following(3, leader=1)
    rig.raft.link_broken(1, True)

    rig.step(VoteRequest(2, 3, 2, 1, 1))
    rig.tick(9)

    assert rig.role is Role.FOLLOWER


def test_hearing_a_leader_cancels_the_fast_election() -> None:
    rig = following(3, leader=1)
    rig.raft.link_broken(1, True)

    rig.step(Heartbeat(1, 3, 1, 0, 0))
    rig.tick(9)

    assert rig.raft.leader_id == 1
    assert rig.role is Role.FOLLOWER


def test_a_split_vote_is_detected_at_once_and_retried_once() -> None:
    """The dead leader does not answer. After two refusals, at most two votes of five are left."""
    rig = following(2, leader=1)
    rig.raft.link_broken(1, True)
    rig.step(VoteReply(3, 2, 1, True, "no"), VoteReply(4, 2, 1, True, "no"))
    assert rig.role is Role.FOLLOWER
    assert rig.noted("raft.election.lost")

    rig.tick()
    assert rig.role is Role.FOLLOWER
    rig.tick()
    assert rig.role is Role.PRE_CANDIDATE
    rig.step(VoteReply(3, 2, 1, True, "no"), VoteReply(4, 2, 1, True, "no"))

    rig.tick(7)
    assert rig.role is Role.FOLLOWER


def test_candidates_that_split_the_vote_retry_at_different_times() -> None:
    """One member learned of the death later, so both candidates began at the same moment, each at its rank's time."""
    options = RaftOptions(heartbeat_ticks=5, election_ticks=50, rank_ticks=2)
    repeated: list[int] = []
    for member, rank in ((2, 0), (3, 1), (4, 2)):
        rig = Rig.make(voters(1, 2, 3, 4, 5), member=member, options=options)
        rig.step(Heartbeat(1, member, 1, 0, 0))
        rig.sync()
        rig.raft.link_broken(1, True)
        rig.tick(2 * rank)
        for other in {2, 3, 4, 5} - {member}:
            rig.step(VoteReply(other, member, 1, True, "no"))
        assert rig.role is Role.FOLLOWER
        ticks = 0
        while rig.role is Role.FOLLOWER:
            rig.tick()
            ticks += 1
        repeated.append(ticks)

    # S10: they repeat after 50 to 150 ms, with ticks of 20 ms.
    assert repeated == [3, 5, 7]


def test_a_retry_waits_for_pending_votes() -> None:
    rig = following(2, leader=1)
    rig.raft.link_broken(1, True)
    rig.step(VoteReply(3, 2, 2, True), VoteReply(4, 2, 2, True))
    assert rig.role is Role.CANDIDATE

    rig.tick(8)

    assert (rig.role, rig.term) == (Role.CANDIDATE, 2)


def test_a_split_of_real_votes_is_repeated_after_a_while() -> None:
    """If both candidates repeated at once, they would only split the votes again."""
    rig = following(2, leader=1)
    rig.raft.link_broken(1, True)
    rig.step(VoteReply(3, 2, 2, True), VoteReply(4, 2, 2, True))
    rig.sync()
    rig.tick(3)

    rig.step(VoteReply(3, 2, 2, False, "no"), VoteReply(4, 2, 2, False, "no"))
    assert rig.role is Role.FOLLOWER
    rig.tick()
    assert rig.role is Role.FOLLOWER
    rig.tick()
    assert rig.role is Role.PRE_CANDIDATE


def test_a_split_vote_is_retried_also_after_a_lost_pre_vote_answer() -> None:
    """Two of three members meet, the third is down, and each votes for itself. They must not wait for a timeout."""
    rig = Rig.make()
    rig.raft.link_up(2)
    assert rig.role is Role.PRE_CANDIDATE
    rig.take(VoteRequest)
    rig.tick(2)
    assert rig.take(VoteRequest), "the link from there may not have stood yet"
    rig.step(VoteReply(2, 1, 1, True))
    rig.sync()
    assert (rig.role, rig.term) == (Role.CANDIDATE, 1)
    rig.tick(5)
    assert (rig.role, rig.term) == (Role.CANDIDATE, 1), "its vote may be on the way"
    rig.step(VoteReply(2, 1, 1, False, "it voted for itself"))
    rig.tick(2)
    assert rig.role is Role.PRE_CANDIDATE
    rig.step(VoteReply(2, 1, 2, True))
    rig.sync()
    assert (rig.role, rig.term) == (Role.CANDIDATE, 2)


def test_at_most_one_fast_election_per_term() -> None:
    rig = following(2, leader=1)
    rig.raft.link_broken(1, True)
    rig.step(Heartbeat(1, 2, 1, 0, 0))

    rig.raft.link_broken(1, True)
    rig.tick(5)

    assert rig.raft.leader_id == 0
    assert rig.role is Role.FOLLOWER


def test_the_unreachable_leader_counts_again_in_a_normal_campaign() -> None:
    """The leader may be back, with links to this member that work in one direction only."""
    rig = following(2, leader=1, configuration_of=2)
    rig.raft.link_broken(1, True)
    assert rig.role is Role.FOLLOWER

    rig.tick(30)
    assert rig.role is Role.PRE_CANDIDATE
    rig.step(VoteReply(1, 2, 2, True))
    assert rig.role is Role.CANDIDATE


def test_learners_and_blank_members_have_no_campaign() -> None:
    for configuration in (voters(2, 3, learners=[1]), voters(1, 2, 3, blank=[1])):
        rig = Rig.make(configuration, terms=[1])
        rig.step(Heartbeat(2, 1, 1, 0, 0))
        rig.raft.link_up(3)

        rig.raft.link_broken(2, True)
        rig.tick(5)

        assert rig.raft.leader_id == 0
        assert not rig.take(VoteRequest)


def test_a_link_that_makes_a_quorum_starts_a_pre_vote() -> None:
    rig = Rig.make(voters(1, 2, 3, 4, 5))

    rig.raft.link_up(2)
    assert not rig.take(VoteRequest)

    rig.raft.link_up(4)
    assert rig.role is Role.PRE_CANDIDATE
    assert len(rig.take(VoteRequest)) == 4


def test_an_isolated_candidate_asks_again_when_a_link_comes_up() -> None:
    """Example: the first of three nodes has been trying for a long time when the second one starts."""
    rig = Rig.make(member=2)
    rig.tick(11)
    assert rig.role is Role.PRE_CANDIDATE
    rig.take(VoteRequest)

    rig.raft.link_up(1)
    rig.tick()

    assert [request.to for request in rig.take(VoteRequest)] == [1, 3]


def test_a_new_link_starts_no_campaign_while_there_is_a_leader() -> None:
    rig = Rig.make(terms=[1])
    rig.step(Heartbeat(2, 1, 1, 0, 0))

    rig.raft.link_up(2)
    rig.raft.link_up(3)
    rig.tick(5)

    assert rig.role is Role.FOLLOWER


def test_a_vote_is_asked_for_again_over_a_link_that_comes_back() -> None:
    rig = Rig.make(terms=[1])
    rig.tick(10)
    rig.step(VoteReply(2, 1, 2, True))
    rig.sync()
    rig.take(VoteRequest)

    rig.raft.link_up(3)
    rig.sync()

    assert [(request.to, request.is_pre) for request in rig.take(VoteRequest)] == [(3, False)]


def test_a_fast_election_waits_until_committed_entries_are_applied() -> None:
    """S12."""
    rig = following(2, leader=1)
    rig.step(Heartbeat(1, 2, 1, 1, 0))
    rig.raft.link_broken(1, True)
    assert rig.role is Role.FOLLOWER

    rig.apply()
    rig.tick()

    assert rig.role is Role.PRE_CANDIDATE
