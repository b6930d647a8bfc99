"""Elections outlast slow disks (S48)."""

from __future__ import annotations

import pytest

from coord.protocol.peer.messages import Heartbeat, TimeoutNow, VoteReply, VoteRequest
from coord.raft.types import HardState
from coord.types import Role

from .rig import OPTIONS, Rig

TIMEOUT = OPTIONS.election_ticks


def linked() -> Rig:
    """Return member 1 of three, which follows member 3."""
    rig = Rig.make(terms=[1])
    rig.step(Heartbeat(3, 1, 1, 0, 0))
    rig.raft.link_up(2)
    rig.raft.link_up(3)
    return rig


def stand(rig: Rig) -> None:
    """Make it a candidate by the pre-vote of member 2."""
    rig.raft.campaign("test")
    rig.step(VoteReply(2, 1, rig.term + 1, True))
    rig.sync()
    assert rig.role is Role.CANDIDATE


def timeouts_as_candidate(rig: Rig) -> int:
    for timeouts in range(1, 200):
        rig.tick(TIMEOUT)
        if rig.role is not Role.CANDIDATE:
            return timeouts
    pytest.fail("it waits for ever")


def test_a_candidate_asks_again_and_takes_a_late_vote() -> None:
    rig = linked()
    stand(rig)
    rig.durable.clear()

    rig.tick(7 * TIMEOUT)
    assert [(one.term, one.is_pre) for one in rig.durable if one.to == 2] == [(2, False)] * 7
    rig.step(VoteReply(2, 1, 2, False))

    assert rig.role is Role.LEADER


def test_failed_elections_back_off_until_there_is_a_leader() -> None:
    rig = linked()
    waits = []
    for _ in range(5):
        stand(rig)
        waits.append(timeouts_as_candidate(rig))
    rig.step(Heartbeat(3, 1, rig.term, 0, 0))
    stand(rig)

    assert [*waits, timeouts_as_candidate(rig)] == [8, 16, 32, 64, 64, 8]


@pytest.mark.parametrize("event", ["refusal", "broken link"])
def test_a_candidate_waits_only_for_voters_that_granted_its_pre_vote(event: str) -> None:
    rig = linked()
    stand(rig)

    if event == "refusal":
        rig.step(VoteReply(2, 1, 2, False, "the voter already voted for 2 in this term"))
    else:
        rig.raft.link_broken(2, False)

    assert timeouts_as_candidate(rig) == 1


def test_after_a_transfer_a_candidate_waits_for_all_voters() -> None:
    rig = linked()
    rig.step(TimeoutNow(3, 1, 1))
    rig.sync()

    assert timeouts_as_candidate(rig) == 8


def test_a_voter_helps_to_no_later_term_until_its_vote_is_durable() -> None:
    rig = Rig.make(terms=[1])
    rig.step(VoteRequest(2, 1, 2, 1, 1))

    rig.tick(10 * TIMEOUT)
    rig.raft.campaign("test")
    rig.step(VoteRequest(3, 1, 3, 1, 1, is_pre=True))
    assert rig.role is Role.FOLLOWER
    assert [one.refusal for one in rig.take(VoteReply)] == [
        "the voter is still writing its vote for the current term to disk"
    ]

    rig.sync()
    rig.tick(TIMEOUT - 1)
    rig.step(VoteRequest(3, 1, 3, 1, 1, is_pre=True))
    assert rig.role is Role.FOLLOWER
    assert [(one.to, one.refusal) for one in rig.take(VoteReply)] == [(2, ""), (3, "")]


def test_a_vote_in_a_durable_term_is_synced_too_and_refuses_only_pre_votes_for_later_terms() -> None:
    rig = Rig.make(terms=[1], state=HardState(2))
    rig.step(VoteRequest(2, 1, 2, 1, 1))

    rig.raft.persisted(1, 1, HardState(1, 2))  # a completion that comes late
    rig.step(VoteRequest(3, 1, 3, 1, 1, is_pre=True), VoteRequest(2, 1, 2, 1, 1, is_pre=True))
    assert [one.refusal for one in rig.take(VoteReply)] == [
        "the voter is still writing its vote for the current term to disk",
        "",
    ]

    rig.sync()
    rig.raft.persisted(1, 1, HardState(1, 3))
    rig.sent.clear()
    rig.step(VoteRequest(3, 1, 3, 1, 1, is_pre=True))
    assert [one.refusal for one in rig.take(VoteReply)] == [""]


def test_a_voter_that_syncs_still_votes_in_a_later_term() -> None:
    rig = Rig.make(terms=[1])
    rig.step(VoteRequest(2, 1, 2, 1, 1), VoteRequest(3, 1, 3, 1, 1))
    assert rig.raft.hard_state.vote == 3


def test_a_candidate_does_not_count_on_a_voter_that_refused_its_pre_vote() -> None:
    rig = linked()
    rig.raft.campaign("test")
    rig.step(VoteReply(3, 1, 1, True, "no"), VoteReply(2, 1, 2, True))
    rig.sync()
    rig.raft.link_broken(2, False)

    assert timeouts_as_candidate(rig) == 1


def test_a_won_election_ends_the_back_off_and_a_pre_vote_has_none() -> None:
    rig = linked()
    stand(rig)
    timeouts_as_candidate(rig)
    rig.tick(3 * TIMEOUT)
    assert [one["pre"] for one in rig.noted("raft.election.started")] == [True, False, *[True] * 4]
    rig.win(2)
    rig.tick(2 * TIMEOUT)  # it hears nobody, and steps down
    stand(rig)

    assert timeouts_as_candidate(rig) == 8


def test_a_fast_election_waits_until_the_term_is_durable() -> None:
    rig = Rig.make(terms=[1])
    rig.step(Heartbeat(3, 1, 2, 0, 0))
    rig.raft.link_broken(3, True)
    rig.tick(TIMEOUT)
    assert rig.role is Role.FOLLOWER

    rig.sync()
    rig.tick()

    assert rig.role is Role.PRE_CANDIDATE


def test_a_term_that_is_not_durable_refuses_no_pre_vote_and_stops_the_timer() -> None:
    rig = Rig.make(terms=[1])
    rig.step(VoteReply(2, 1, 5, True, "the voter is already in the higher term 5"))

    rig.tick(10 * TIMEOUT)
    rig.step(VoteRequest(3, 1, 6, 1, 1, is_pre=True))

    assert rig.role is Role.FOLLOWER
    assert [one.refusal for one in rig.take(VoteReply)] == [""]


@pytest.mark.parametrize(("sync_ticks", "longer_ticks"), [(0, 0), (7, 7), (1000, 3 * TIMEOUT)])
def test_a_follower_bears_a_silence_as_long_as_its_own_syncs(sync_ticks: int, longer_ticks: int) -> None:
    rig = linked()
    rig.raft.note_sync(sync_ticks)

    for _ in range(2):
        rig.step(Heartbeat(3, 1, 1, 0, 0))
        rig.tick(TIMEOUT + longer_ticks - 1)
        assert rig.raft.leader_id == 3
    rig.tick()

    assert rig.raft.leader_id == 0
