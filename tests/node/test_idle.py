"""Actors without work do not run, an idle node sleeps, and unneeded entries leave memory. Nothing due is delayed."""

from __future__ import annotations

from collections import Counter

import pytest
import trio

from coord.node.node import Node
from coord.types import Role
from tests.node.cluster_rig import ClusterRig, play_on_cluster, until


def count_turns(node: Node, counts: Counter[str]) -> None:
    def counted(turn):
        def run() -> bool:
            counts[turn.__qualname__] += 1
            return turn()

        return run

    node.loop._steps = [(inbox, counted(turn)) for inbox, turn in node.loop._steps]


def test_a_put_runs_only_the_actors_that_it_gives_work() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        client = cluster.client(await cluster.leader())
        counts = Counter()
        await trio.sleep(1)
        for node in cluster.nodes.values():
            count_turns(node, counts)
        for number in range(50):
            await client.put(b"%d" % number, b"")
        assert counts["Applier.turn"] >= 50
        # Each heartbeat runs all turns.
        for idle in ("WatchBroadcaster", "MembershipManager", "Compactor", "Election", "LeaderProxy", "Flusher"):
            assert 0 < counts[f"{idle}.turn"] < 20, idle

    play_on_cluster(scenario, worker_delay_s_max=0.0005)


def test_idle_members_wake_for_heartbeats_and_raft_loses_no_tick() -> None:
    woken = Counter()

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        await trio.sleep(1)
        for name, node in cluster.nodes.items():
            node.schedule.tick.add(lambda name=name: woken.update([name]))
        before = {name: (node.loop.passes, node.raft._state.ticks) for name, node in cluster.nodes.items()}
        await trio.sleep(4)
        for name, node in cluster.nodes.items():
            passes, ticks = before[name]
            assert woken[name] <= 4 * (12 if name == leader else 7), name
            assert node.loop.passes - passes <= 4 * (40 if name == leader else 20), name
            assert node.raft._state.ticks - ticks == pytest.approx(4 / node.options.tick_s, abs=5), name
        assert await cluster.leader() == leader

    play_on_cluster(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("phase_s", [0.0, 0.03, 0.07])
def test_a_write_ends_the_sleep_so_the_lazy_follower_gets_it_within_ticks(phase_s: float) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        await trio.sleep(1.5 + phase_s)
        await cluster.client(leader).put(b"a", b"1")
        nodes = cluster.nodes.values()
        await until(lambda: all(node.revision == 2 for node in nodes), 2.5 * cluster.nodes[leader].options.tick_s)

    play_on_cluster(scenario)


@pytest.mark.parametrize(("suspicion_s", "within_s"), [(0.5, 0.25), (1.0, 1.3)])
def test_sleeping_followers_campaign_in_time_when_the_leader_stalls(suspicion_s: float, within_s: float) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        await trio.sleep(1.5)
        followers = [cluster.nodes[name] for name in cluster.followers()]
        cluster.network.stop(leader)
        await trio.sleep(suspicion_s - 0.15)
        assert all(node.raft.role is Role.FOLLOWER for node in followers)
        await until(lambda: any(node.raft.role is Role.LEADER for node in followers), within_s)

    play_on_cluster(scenario, options={"suspicion_s": suspicion_s})


def test_a_sleeping_follower_notices_in_time_that_it_is_cut_off() -> None:
    """S41. With the shortest election timeout, a long sleep would count as a stall."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        await trio.sleep(1.5)
        follower = cluster.followers()[0]
        cluster.network.cut(follower, leader)
        await until(lambda: cluster.nodes[follower].service.is_leaderless, 2.7)

    play_on_cluster(scenario, options={"election_s": 0.5})


def test_flushed_entries_stay_in_memory_only_for_a_member_that_is_away(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.storage.flusher.LOG_BYTES_ALL_PRESENT_MAX", 2_000)

    async def kept_bytes(cluster: ClusterRig) -> list[int]:
        client = cluster.client(await cluster.leader())
        for _ in range(10):
            await client.put(b"a", bytes(1_000))
            await trio.sleep(0.1)
        await trio.sleep(0.6)
        return [node.raft.log.size_bytes for node in cluster.nodes.values()]

    async def scenario(cluster: ClusterRig) -> None:
        assert max(await kept_bytes(cluster)) < 4_000
        await cluster.kill(cluster.followers()[0])
        assert min(await kept_bytes(cluster)) > 10_000

    play_on_cluster(scenario)
