"""Three members with one fault at a time: what clients can rely on, step by step."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from coord.errors import ApiError, ConnectionLost, DataLoss, FailedPrecondition, OutcomeUnknown
from coord.protocol.ops import AlarmAction, Op
from coord.testing.cluster import Cluster, State, open_cluster
from coord.testing.deterministic import run_seeded
from coord.types import AlarmType
from simulators.nodes.convergence import state_of
from simulators.nodes.scenarios.safety import SCENARIOS, SIZES, others, play
from tests.node import cluster_rig

until = partial(cluster_rig.until, within_s=20, each_s=0.01)


def applied(cluster: Cluster, name: str) -> int:
    return cluster.node(name).machine.applied_index


def test_a_write_through_one_member_is_read_through_another() -> None:
    async def scenario(cluster: Cluster) -> None:
        for name in cluster.names:
            await cluster.connection(name).put(b"k", name.encode())
            for reader in cluster.names:
                assert await cluster.connection(reader).get(b"k") == name.encode()

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_a_killed_leader_is_replaced_at_once_and_nothing_is_lost(seed: int) -> None:
    """S10: the leader's links break and its port refuses connections, so no member waits for a timeout."""

    async def scenario(cluster: Cluster) -> None:
        leader, one, _ = await others(cluster)
        await cluster.connection(leader).put(b"k", b"acknowledged")
        await cluster.advance(1.0)
        killed_at = trio.current_time()
        await cluster.kill(leader)
        client = cluster.connection(one)
        assert await client.get(b"k") == b"acknowledged"
        await client.put(b"k", b"new")
        assert trio.current_time() - killed_at < 0.3
        await cluster.start(leader)
        assert await cluster.connection(leader).get(b"k") == b"new"
        assert await cluster.leader() != leader

    play(scenario, seed)


def test_a_leader_that_was_paused_serves_no_stale_read() -> None:
    """S8, S11: it answers requests from before the pause with the state that the others have reached since."""

    async def scenario(cluster: Cluster) -> None:
        leader, one, _ = await others(cluster)
        await cluster.connection(leader).put(b"k", b"old")
        cluster.pause(leader)
        await until(lambda: cluster.leader_now() not in (None, leader))
        await cluster.connection(one).put(b"k", b"new")
        seen: list[bytes | None] = []

        async def read() -> None:
            seen.append(await cluster.connection(leader).get(b"k", timeout_s=30.0))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            await cluster.advance(1.0)
            assert not seen
            cluster.resume(leader)
        assert seen == [b"new"]

    play(scenario)


def test_a_short_pause_changes_no_leader() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, one, _ = await others(cluster)
        await cluster.advance(0.5)
        term = cluster.node(one).raft.term
        for name in (leader, one):
            cluster.pause(name)
            await cluster.advance(0.6)
            cluster.resume(name)
            await cluster.advance(0.5)
        assert await cluster.leader() == leader
        assert cluster.node(one).raft.term == term

    play(scenario)


def test_a_leader_that_is_cut_off_acknowledges_nothing_and_the_others_go_on() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, one, other = await others(cluster)
        cluster.partition([leader], [one, other])
        with pytest.raises((OutcomeUnknown, ConnectionLost)):
            await cluster.connection(leader).put(b"k", b"lost", timeout_s=2.0)
        assert await cluster.leader() != leader
        await cluster.connection(one).put(b"k", b"kept")
        with pytest.raises(ApiError):
            await cluster.connection(leader).get(b"k", timeout_s=1.0)
        cluster.heal()
        await until(lambda: applied(cluster, leader) == applied(cluster, one))
        for name in cluster.names:
            assert await cluster.connection(name).get(b"k") == b"kept"

    play(scenario)


@pytest.mark.slow
def test_an_isolated_member_campaigns_without_raising_its_term() -> None:
    async def scenario(cluster: Cluster) -> None:
        _, one, other = await others(cluster)
        for name in (one, other):
            await cluster.kill(name)
        (alone,) = cluster.in_state(State.UP)
        term = cluster.node(alone).raft.term
        await cluster.advance(60.0)
        assert cluster.node(alone).raft.term == term
        with pytest.raises(ApiError, match="no leader"):
            await cluster.connection(alone).get(b"k", timeout_s=1.0)
        await cluster.start(one)
        # S33: it waits one election timeout for the third member.
        assert await cluster.leader(within_s=1.2)

    play(scenario)


@pytest.mark.slow
def test_a_power_failure_of_all_members_loses_nothing_acknowledged() -> None:
    async def scenario(cluster: Cluster) -> None:
        for place in range(5):
            await cluster.connection(cluster.names[place % 3]).put(b"k", b"%d" % place)
            async with trio.open_nursery() as nursery:
                for name in cluster.names:
                    nursery.start_soon(cluster.kill, name)
            for name in cluster.names:
                await cluster.start(name)
            assert await cluster.connection(cluster.names[0]).get(b"k") == b"%d" % place

    play(scenario)


@pytest.mark.slow
def test_a_member_that_was_down_for_long_gets_a_snapshot() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, one, other = await others(cluster)
        await cluster.kill(one)
        client = cluster.connection(leader)
        for place in range(200):
            await client.put(b"%d" % (place % 7), b"%d" % place)
        await cluster.start(one)
        await until(lambda: applied(cluster, one) == applied(cluster, leader))
        assert cluster.node(one).installation.installed == 1
        assert state_of(cluster, one) == state_of(cluster, leader) == state_of(cluster, other)
        await cluster.kill(one)
        await cluster.start(one)
        await until(lambda: applied(cluster, one) == applied(cluster, leader))
        assert state_of(cluster, one) == state_of(cluster, leader)

    play(scenario, catch_up_entries=20)


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
def test_each_scripted_scenario_passes(name: str) -> None:
    play(SCENARIOS[name], size=SIZES.get(name, 3))


def test_a_client_that_connects_during_the_corrupt_alarm_can_disarm_it() -> None:
    """No client can be registered under this alarm, so disarming it must work without a registration."""

    async def scenario(cluster: Cluster) -> None:
        leader, _, _ = await others(cluster)
        activate = [int(AlarmAction.ACTIVATE), cluster.node(leader).member_id, int(AlarmType.CORRUPT)]
        await cluster.connection(leader).write(0, 0, [0, int(Op.ALARM), None, activate], 5.0)
        async with cluster.client() as client:
            with pytest.raises(DataLoss):
                await client.put("a", b"1")
            assert len((await client.alarm_disarm()).alarms) == 1
            await client.put("a", b"1")

    play(scenario)


@pytest.mark.parametrize("size", [1, 3])
def test_a_new_cluster_has_the_newest_rules_from_its_first_call(size: int) -> None:
    async def main() -> None:
        async with open_cluster(size) as cluster, cluster.client() as client, client.lock("a") as lock:
            with pytest.raises(FailedPrecondition, match="must keep that lease"):
                await client.put(lock.key, b"")

    run_seeded(0, main)


@pytest.mark.slow
def test_a_write_may_be_as_large_as_on_a_real_node() -> None:
    async def main() -> None:
        async with open_cluster(3) as cluster, cluster.client() as client:
            for size in 40_000, 1_500_000:
                await client.put(f"{size}", bytes(size))
            for name in cluster.names:
                await cluster.kill(name, power=True)
            async with trio.open_nursery() as nursery:
                for name in cluster.names:
                    nursery.start_soon(cluster.start, name)
            await client.put("after the restart", bytes(50_000))
            assert [len(kv.value) async for kv in client.range("", prefix=True)] == [1_500_000, 40_000, 50_000]
            with pytest.raises(ApiError, match="too large"):
                await client.put("more", bytes(1_700_000))

    run_seeded(0, main)
