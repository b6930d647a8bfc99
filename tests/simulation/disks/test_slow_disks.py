"""Slow storage costs speed, and nothing else (S48)."""

from __future__ import annotations

import pytest

from coord.errors import DiskError
from coord.node.storage.recent_max import RecentMax
from coord.testing.cluster import Cluster
from simulators.nodes.scenarios.safety import others, play
from simulators.nodes.scenarios.slow_disks import SLOW_DISK_SCENARIOS, leader_and_locks_stay, slow_down, writing
from tests.long_runs import long_run


def test_a_measurement_counts_for_one_window_or_two() -> None:
    recent = RecentMax(10.0)
    recent.add(3.0, 19.0)
    recent.add(1.0, 19.5)
    recent.add(2.0, 21.0)
    assert [recent.at(now) for now in (29.0, 30.0)] == [3.0, 2.0]
    recent.add(5.0, 31.0)
    assert recent.at(50.0) == 0.0


@pytest.mark.slow
@pytest.mark.parametrize("name", SLOW_DISK_SCENARIOS)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.sim) for seed in long_run(range(1, 12)))])
def test_each_scenario_passes(name: str, seed: int) -> None:
    play(SLOW_DISK_SCENARIOS[name], seed, size=(3, 5)[seed % 2])


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["hang", "slow"])
def test_stores_that_all_hold_up_apply_cost_no_leader_and_no_lock(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.writes.applier.OVERLAY_BYTES_MAX", 5000)

    async def scenario(cluster: Cluster) -> None:
        leader, *_ = await others(cluster)
        async with leader_and_locks_stay(cluster), writing(cluster, bytes(3000)):
            for name in cluster.names:
                if fault == "hang":
                    cluster.hang_disk(name, log=False)
                else:
                    slow_down(cluster, [name], 3.0, 6.0)
                    cluster.slow_disk(name, log_only=True)
            await cluster.advance(20)
            assert cluster.node(leader).log.of("node.service.suspended"), "apply has not waited"

    play(scenario)


@pytest.mark.slow
def test_a_leader_remembers_that_the_others_were_slow_too() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, name, _ = await others(cluster)
        await cluster.advance(2)
        slow_down(cluster, cluster.names, 2.0, 2.0)
        await cluster.connection(name).put(b"k", b"")
        for one in cluster.names:
            cluster.repair_disk(one)
        await cluster.advance(3)
        cluster.hang_disk(leader)
        await cluster.connection(name).put(b"k", b"")
        await cluster.advance(5)
        assert cluster.leader_now() == leader
        await cluster.advance(3)
        assert cluster.leader_now() not in (leader, None)

    play(scenario)


@pytest.mark.slow
def test_a_leader_with_a_hung_disk_stays_while_the_others_have_no_quorum() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, name, _ = await others(cluster)
        async with leader_and_locks_stay(cluster), writing(cluster):
            await cluster.kill(name)
            cluster.hang_disk(leader)
            await cluster.advance(12)
            await cluster.start(name)

    play(scenario)


@pytest.mark.slow
def test_followers_keep_their_watches_while_all_logs_hang() -> None:
    async def scenario(cluster: Cluster) -> None:
        _, name, _ = await others(cluster)
        async with cluster.client(endpoints=[name]) as client, client.watch("k") as watch, writing(cluster):
            await cluster.advance(1)
            for one in cluster.names:
                cluster.hang_disk(one)
            await cluster.advance(10)
            assert "cannot write its Raft log" in str(cluster.node(name).readiness.why_not_ready())
            assert watch.is_live

    play(scenario)


@pytest.mark.slow
def test_a_follower_with_a_slow_disk_bears_a_leader_that_stalls_as_long() -> None:
    """The leader's first slow sync blocks its loop."""

    async def scenario(cluster: Cluster) -> None:
        leader, *_ = await others(cluster)
        await cluster.advance(2)
        async with leader_and_locks_stay(cluster), writing(cluster):
            slow_down(cluster, cluster.names, 2.0, 2.0)
            await cluster.advance(3)
            cluster.pause(leader)
            await cluster.advance(2)
            cluster.resume(leader)
            await cluster.advance(3)

    play(scenario)


@pytest.mark.slow
def test_no_link_opens_before_the_new_boot_of_a_member_is_durable() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, name, _ = await others(cluster)
        await cluster.advance(1)
        await cluster.kill(name)
        cluster.hang_disk(leader, log=False)
        await cluster.start(name)
        await cluster.advance(6)
        node = cluster.node(leader)
        restarted = cluster.node(name)
        assert not node.peers.is_linked(restarted.member_id)
        assert not restarted.peers.is_linked(node.member_id)
        assert node.log.of("node.disk.stuck")
        cluster.repair_disk(leader)
        await cluster.advance(4)
        assert node.peers.is_linked(restarted.member_id)
        assert node.env.directory.is_saved

    play(scenario)


@pytest.mark.slow
def test_a_failed_write_about_a_member_ends_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: object) -> None:
        raise DiskError("no")

    async def scenario(cluster: Cluster) -> None:
        _, name, _ = await others(cluster)
        await cluster.advance(1)
        monkeypatch.setattr("coord.store.data_directory.DataDirectory.write_unsaved", fail)
        await cluster.kill(name)
        await cluster.advance(1)

    with pytest.raises(DiskError, match="no"):
        play(scenario)
