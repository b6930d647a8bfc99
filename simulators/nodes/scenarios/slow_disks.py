"""Scenarios for slow disks (S48). Each one asserts that its rule holds."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio

from coord.errors import ApiError
from coord.testing.cluster import Cluster, State

SYNC_S: Final = 3.0


def slow_down(cluster: Cluster, names: list[str], low_s: float, high_s: float) -> None:
    """Let each sync take from `low_s` to `high_s`. A simulated write has two delays."""
    for name in names:
        cluster.slow_disk(name, high_s / 2, delay_s_min=low_s / 2)


async def _roles(cluster: Cluster) -> tuple[str, list[str]]:
    await cluster.leader()
    await cluster.advance(cluster.randomness.uniform(1.5, 2.5))
    leader = await cluster.leader()
    followers = [name for name in cluster.names if name != leader]
    cluster.randomness.shuffle(followers)
    return leader, followers


@asynccontextmanager
async def writing(cluster: Cluster, value: bytes = b"") -> AsyncIterator[None]:
    """Put a key again and again during the block."""

    async def write() -> None:
        while True:
            with suppress(ApiError):
                await client.put("k", value)
            await trio.sleep(cluster.randomness.uniform(0, 0.3))

    async with cluster.client() as client, trio.open_nursery() as nursery:
        nursery.start_soon(write)
        yield
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def leader_and_locks_stay(cluster: Cluster) -> AsyncIterator[None]:
    """Assert that nobody is elected during the block, and that a lock with a short TTL is kept."""
    leader = await cluster.leader()
    term = cluster.node(leader).raft_term
    async with cluster.client() as client, client.session(5) as session, session.lock("l"):
        yield
        assert cluster.node(leader).raft_term == term, "the leader has changed"
        for name in cluster.in_state(State.UP):
            cluster.repair_disk(name)


async def all_disks_are_slow(cluster: Cluster) -> None:
    """Nobody has a better disk, although each is the slowest now and then."""
    await _roles(cluster)
    async with leader_and_locks_stay(cluster), writing(cluster):
        for low_s, high_s in ((0.0, SYNC_S), (1.1, 1.9), (SYNC_S, SYNC_S)):
            slow_down(cluster, cluster.names, low_s, high_s)
            await cluster.advance(12)


async def all_disks_stall_just_after_the_followers_sync(cluster: Cluster) -> None:
    """The followers have an entry that the leader lacks, and that is no evidence."""
    leader, followers = await _roles(cluster)
    async with leader_and_locks_stay(cluster):
        cluster.hang_disk(leader)
        await cluster.connection(followers[0]).put(b"k", b"")
        await cluster.advance(0.05)
        for name in followers:
            cluster.hang_disk(name)
        await cluster.advance(12)


async def a_follower_restarts_while_all_disks_are_slow(cluster: Cluster) -> None:
    """The others save what they know of it. That takes longer than it waits for an answer, and it comes back."""
    leader, (name, *_) = await _roles(cluster)
    async with leader_and_locks_stay(cluster), writing(cluster):
        slow_down(cluster, cluster.names, SYNC_S, SYNC_S)
        await cluster.advance(4)
        await cluster.kill(name)
        await cluster.start(name)
        await cluster.advance(5 * SYNC_S)
        assert cluster.node(leader).peers.is_linked(cluster.node(name).member_id)
        assert cluster.node(name).leader_id


async def only_the_leaders_disk_is_slow(cluster: Cluster) -> None:
    """It hands over, also if no client writes after the first."""
    leader, (name, *_) = await _roles(cluster)
    slow_down(cluster, [leader], 2.0, 2.0)
    await cluster.connection(name).put(b"k", b"")
    await cluster.advance(1.5)
    assert cluster.leader_now() not in (leader, None), "the leader has stayed"


async def the_leader_is_lost_while_disks_are_slow(cluster: Cluster) -> None:
    """It dies or hangs. All disks are slow, or only some. The others elect one of them."""
    leader, followers = await _roles(cluster)
    draw = cluster.randomness
    slow = draw.choice((cluster.names, followers[: len(followers) // 2]))
    slow_down(cluster, slow, draw.choice((0.0, SYNC_S, SYNC_S)), SYNC_S)
    async with writing(cluster):
        await cluster.advance(draw.uniform(0, 2 * SYNC_S))
        if draw.random() < 0.5:
            await cluster.kill(leader)
        else:
            cluster.pause(leader)
        with trio.move_on_after(8 * SYNC_S):
            await cluster.leader()
        assert cluster.leader_now(), "nobody is elected"
    cluster.resume(leader)


async def the_leader_shuts_down_while_all_disks_are_slow(cluster: Cluster) -> None:
    """Its handover fails, and it waits for its disk. Nobody else is elected meanwhile, so it must go on renewing."""
    leader, (name, *_) = await _roles(cluster)
    async with cluster.client(endpoints=[name]) as client, trio.open_nursery() as nursery:
        lease = await client.lease_grant(60)
        slow_down(cluster, cluster.names, SYNC_S, SYNC_S)
        nursery.start_soon(cluster.connection(name).put, b"k", b"")
        await cluster.advance(0.1)
        nursery.start_soon(cluster.stop, leader)
        await cluster.advance(1.5)
        for _ in range(2):
            assert cluster.leader_now() == leader
            with trio.move_on_after(0.5) as wait:
                await client.lease_keep_alive_once(lease.id)
            assert not wait.cancelled_caught, "the leader renews no lease"
            await cluster.advance(0.5)
        nursery.cancel_scope.cancel()


SLOW_DISK_SCENARIOS: Final[dict[str, Callable[[Cluster], Awaitable[None]]]] = {
    scenario.__name__: scenario
    for scenario in (
        all_disks_are_slow,
        all_disks_stall_just_after_the_followers_sync,
        a_follower_restarts_while_all_disks_are_slow,
        only_the_leaders_disk_is_slow,
        the_leader_is_lost_while_disks_are_slow,
        the_leader_shuts_down_while_all_disks_are_slow,
    )
}
