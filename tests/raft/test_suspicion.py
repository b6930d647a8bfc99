"""S10: a follower suspects a silent leader by what it has seen, and gives it up only together with a quorum."""

from __future__ import annotations

import pytest
from attrs import evolve

from coord.config import ServeConfig
from coord.protocol.peer.messages import Heartbeat, VoteReply, VoteRequest
from coord.raft.options import RaftOptions
from coord.types import Role
from simulators.raft import sim
from simulators.raft.options import draw_options
from tests.raft.rig import Rig


def hear(rig: Rig, heartbeats: int, leader: int = 3, term: int = 1) -> Rig:
    for _ in range(heartbeats):
        rig.tick(5)
        rig.step(Heartbeat(leader, 1, term, 0, 0))
    return rig


def follower(heartbeats: int = 11) -> Rig:
    return hear(Rig.make(terms=[1], options=RaftOptions(suspicion_ticks=10)), heartbeats)


def ticks_until_it_asks(rig: Rig) -> int:
    rig.take(VoteRequest)
    for ticks in range(1, 100):
        rig.tick()
        if rig.take(VoteRequest):
            return ticks
    raise AssertionError("it never asks")


def test_a_new_leader_is_not_suspected() -> None:
    assert ticks_until_it_asks(follower(heartbeats=5)) == 50


def test_a_refused_suspicion_keeps_the_leader_and_the_election_timer() -> None:
    """A voter of 0.3 refuses like this."""
    rig = follower()
    assert ticks_until_it_asks(rig) == 10
    rig.step(VoteReply(2, 1, 1, True, "it hears the leader 3"))
    assert (rig.role, rig.raft.leader_id) == (Role.FOLLOWER, 3)
    assert ticks_until_it_asks(rig) == 40


@pytest.mark.parametrize("message", [VoteReply(2, 1, 2, True), VoteRequest(2, 1, 2, 1, 1, True, False)])
@pytest.mark.parametrize("is_heard_again", [False, True])
def test_a_second_voter_starts_the_pre_vote_unless_the_leader_is_back(message, is_heard_again: bool) -> None:
    rig = follower()
    rig.tick(10)
    hear(rig, is_heard_again).step(message)
    assert (rig.role, rig.term) == (Role.FOLLOWER if is_heard_again else Role.PRE_CANDIDATE, 1)


@pytest.mark.parametrize(("delay", "heartbeats", "ticks"), [(6, 0, 23), (20, 0, 50), (6, 300, 10), (200, 0, 10)])
def test_a_delay_counts_until_it_has_decayed_and_an_outage_never(delay: int, heartbeats: int, ticks: int) -> None:
    rig = follower()
    rig.raft.note_delay(delay)
    assert ticks_until_it_asks(hear(rig, heartbeats)) == ticks


@pytest.mark.parametrize(("away", "later", "ticks"), [(2, 2000, 50), (2, 6001, 10), (20, 1, 10)])
def test_it_backs_off_if_the_replaced_leader_returns_soon(away: int, later: int, ticks: int) -> None:
    rig = follower()
    rig.tick(10)
    hear(rig, away, leader=2, term=2).step(Heartbeat(3, 1, 1, 0, 0))
    assert ticks_until_it_asks(hear(rig, later, leader=2, term=2)) == ticks


@pytest.mark.slow
def test_the_earliest_suspicion_breaks_no_invariant(monkeypatch: pytest.MonkeyPatch) -> None:
    def draw(seed: int, steps: int):
        options = draw_options(seed, steps)
        return evolve(options, raft=evolve(options.raft, suspicion_ticks=1))

    monkeypatch.setattr(sim, "draw_options", draw)
    assert [failure for seed in range(12) for failure in sim.run_seed(seed, steps=2000).failures] == []


@pytest.mark.parametrize(("election_ms", "suspicion_ms"), [(1000, 500), (5000, 5000)])
def test_a_raised_election_timeout_is_obeyed(election_ms: int, suspicion_ms: int) -> None:
    assert ServeConfig(election_timeout_ms=election_ms).suspicion_timeout_ms == suspicion_ms
