"""The overview of simulated clusters, and the pure parts behind it."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from coord.errors import DecodeError
from coord.node.inspect.health import Heard, judge
from coord.node.inspect.report import Follower, Report, read_report
from coord.node.inspect.samples import STEPS, Reading, Sampler
from coord.raft.types import Configuration
from coord.testing.cluster import Cluster
from tests.node.peers.test_fan_out import play


@pytest.mark.slow
def test_the_overview_follows_load_a_killed_leader_and_the_loss_of_the_quorum() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader = await cluster.leader()
        asked, third = (name for name in cluster.names if name != leader)
        cluster.node(third).warnings["clients"] = "the certificate for clients expires in 3 days"
        async with cluster.client(endpoints=[leader]) as writer:
            for _ in range(120):
                await writer.put("a", b"")
                await trio.sleep(0.1)
        async with cluster.client(endpoints=[asked]) as client:
            seen = await client.overview(series=True)
            assert (seen.state, seen.summary, seen.may_fail) == (
                "healthy",
                "Healthy: the cluster can tolerate one member failure",
                1,
            )
            roles = {one.name: one.role for one in seen.members}
            assert roles == {leader: "leader", asked: "follower", third: "follower"}
            assert all(one.lag == 0 and one.sync_us for one in seen.members)
            assert seen.warnings == [(third, "the certificate for clients expires in 3 days")]
            assert 7 <= seen.requests_per_s <= 11
            assert len(seen.series.lag) == STEPS
            assert seen.series.lag[0] is None
            rate = seen.series.requests_per_s[-1]
            assert 7 <= rate <= 11

            await cluster.kill(leader, power=False)
            await trio.sleep(2)
            seen = await client.overview(series=True)
            assert (
                seen.summary
                == f"Degraded: {leader} does not answer; the cluster cannot tolerate another member failure"
            )
            assert {one.name: one.role for one in seen.members}[cluster.leader_now()] == "leader"
            assert rate in seen.series.requests_per_s, "the past does not die with a member"

            cluster.pause(third)
            await trio.sleep(2)
            for _ in range(3):
                seen = await client.overview()
                assert (seen.summary, seen.may_fail) == (f"No quorum: {asked} can reach only 1 of 3 voters", -1)
                await trio.sleep(3)
        async with cluster.client(endpoints=[asked]) as client:
            assert (await client.overview()).state == "unavailable"

    play(scenario)


@pytest.mark.slow
def test_only_root_sees_the_load() -> None:
    async def scenario(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for user in ("root", "ann"):
                await client.user_add(user, "long secret")
            await client.user_grant("root", "root")
            await client.auth_enable(insecure=True)
        await trio.sleep(1)
        for user, is_shown in (("root", True), ("ann", False)):
            async with cluster.client(user=user, password="long secret") as client:
                seen = await client.overview(series=True)
            assert seen.state == "healthy"
            load = [seen.series, seen.requests_per_s, *(one.sync_us for one in seen.members)]
            assert {value is not None for value in load} == {is_shown}

    play(scenario)


@pytest.mark.slow
def test_a_wrong_clock_is_a_warning_without_any_write() -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster.leader()
        asked, wrong, _ = cluster.names
        node = cluster.node(wrong)
        async with cluster.client(endpoints=[asked]) as client:
            for skew_s, words in ((90, "90 s ahead of"), (-2, "2 s behind"), (0.9, ""), (-0.9, "")):
                node.env = evolve(node.env, wall_clock=lambda skew_s=skew_s: trio.current_time() + skew_s)
                await trio.sleep(2)
                text = f"its clock is {words} that of {asked}, so the timestamps of revisions may be wrong"
                assert (await client.overview()).warnings == ([(wrong, text)] if words else [])

    play(scenario)


def report(leader: int = 1, followers: tuple[Follower, ...] = ()) -> Report:
    role = "leader" if followers else "follower"
    return Report(role, 2, leader, 50, 50, "", "0.3", 0, 0, -1, [], [], list(followers), 0, 0, [], 0, 0, [])


@pytest.mark.parametrize(
    ("voters", "unheard", "alarms", "summary"),
    [
        (1, (), (), "Healthy, but the cluster cannot tolerate any member failure"),
        (4, (), (), "Healthy: the cluster can tolerate one member failure"),
        (5, (), (), "Healthy: the cluster can tolerate two member failures"),
        (5, (4,), (), "Degraded: n4 is cut off from the leader; the cluster can tolerate one more member failure"),
        (3, (5,), (), "Degraded: n5 is cut off from the leader; the cluster can tolerate one more member failure"),
        (
            3,
            (),
            ("NOSPACE",),
            "Degraded: the NOSPACE alarm is active; the cluster can tolerate one more member failure",
        ),
        (3, (), ("CORRUPT",), "Unavailable: the CORRUPT alarm is active"),
        (2, (2,), (), "Unavailable: n2 is cut off from the leader"),
    ],
)
def test_only_voters_that_the_leader_hears_count(voters, unheard, alarms, summary) -> None:
    followers = tuple(Follower(member, 40, member not in unheard) for member in range(2, 6))
    members = [Heard(one, f"n{one}", True, report(1, followers if one == 1 else ())) for one in range(1, 6)]
    configuration = Configuration(frozenset(range(1, voters + 1)), frozenset(range(voters + 1, 6)))
    health = judge("n1", members, configuration, alarms)
    assert health.summary == summary
    assert health.members[2].lag == 10


def test_members_of_an_older_release_count_and_may_lead() -> None:
    members = [Heard(1, "n1", True), Heard(2, "n2", True), Heard(3, "n3", True, report())]
    configuration = Configuration(frozenset((1, 2, 3)))
    health = judge("n3", members, configuration, ())
    assert (health.may_fail, health.members[1].role) == (1, "leader")
    members[2] = Heard(3, "n3", True, report(leader=0))
    assert judge("n3", members, configuration, ()).summary == "No leader: n3 has not heard from one"


@pytest.mark.parametrize(
    ("roles", "why"),
    [
        (("candidate", "follower"), "an election is under way"),
        (("follower", "follower"), "n1 has not heard from one"),
        (("candidate", None), "n1 has not heard from one"),
    ],
)
def test_an_election_needs_a_candidate_and_a_quorum_without_a_leader(roles, why) -> None:
    reports = [role and report(leader=0)._replace(role=role) for role in (*roles, None)]
    members = [Heard(one, f"n{one}", True, told) for one, told in enumerate(reports, 1)]
    assert judge("n1", members, Configuration(frozenset((1, 2, 3))), ()).summary == f"No leader: {why}"


def test_samples_are_bounded_and_a_sync_that_hangs_shows_at_once() -> None:
    sampler = Sampler()
    for second in range(2000):
        sampler.note(reading := Reading(second, 7 * second, second, second / 1000, 0.0, 0, 0))
    assert len(sampler.samples()) == STEPS
    assert sampler.load(reading) == (7, 1000)
    assert sampler.load(reading._replace(writing_s=2.0))[1] == 2_000_000


def test_a_malformed_report_is_refused() -> None:
    assert read_report([*report(), "of a newer release"]) == report()
    with pytest.raises(DecodeError, match="round_trips_us"):
        read_report([*report()][:-1])
    for wrong in ({"term": "2"}, {"warnings": [1]}, {"samples": [[1]]}, {"followers": [None]}):
        with pytest.raises(DecodeError):
            read_report(list(report()._replace(**wrong)))
