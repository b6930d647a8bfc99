"""Scenarios in which the storage of all members stalls. Each one asserts that no living lease ends (S54)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

import trio

from coord.protocol.ops import Method
from coord.testing.cluster import Cluster, State
from simulators.nodes.scenarios.slow_disks import writing

TTL_S: Final = 5


@asynccontextmanager
async def stalled(cluster: Cluster) -> AsyncIterator[None]:
    """Let all disks hang during the block, each from a slightly different moment. Then let the cluster recover."""
    for name in cluster.randomness.sample(cluster.names, len(cluster.names)):
        cluster.hang_disk(name)
        await cluster.advance(cluster.randomness.uniform(0, 0.05))
    yield
    for name in cluster.in_state(State.UP):
        cluster.repair_disk(name)
    await cluster.advance(1)


async def _hold_lock(cluster: Cluster, stack: AsyncExitStack, endpoints: list[str]) -> None:
    client = await stack.enter_async_context(cluster.client(endpoints=endpoints))
    session = await stack.enter_async_context(client.session(TTL_S))
    await stack.enter_async_context(session.lock(endpoints[0]))


async def each_member_has_a_holder(cluster: Cluster) -> None:
    """One member lacks the last committed entry. That is no reason to refuse renewals, or to restart it."""
    await cluster.leader()
    async with AsyncExitStack() as stack:
        for name in cluster.names:
            await _hold_lock(cluster, stack, [name])
        first, other = cluster.randomness.sample(cluster.names, 2)
        cluster.hang_disk(first)
        await cluster.connection(other).put(b"k", b"")
        async with stalled(cluster), writing(cluster):
            await cluster.advance(3 * TTL_S)
            for node in map(cluster.node, cluster.names):
                assert not node.disk_health.is_stuck_alone, "the watchdog would end a member"
                assert node.service.can_renew


async def the_holders_member_dies(cluster: Cluster) -> None:
    """The holder connects to another member, which needs no disk for that."""
    leader = await cluster.leader()
    followers = [name for name in cluster.names if name != leader]
    async with AsyncExitStack() as stack:
        await _hold_lock(cluster, stack, followers)
        await _hold_lock(cluster, stack, followers[::-1])
        async with stalled(cluster):
            await cluster.advance(cluster.randomness.uniform(0, TTL_S))
            await cluster.kill(followers[0])
            await cluster.advance(2 * TTL_S)


async def a_holder_renews_late(cluster: Cluster) -> None:
    """Nobody writes, so nothing has shown the stall. A checkpoint could not be cleared."""
    await cluster.leader()
    async with cluster.client() as client:
        lease = await client.lease_grant(TTL_S)
        async with stalled(cluster):
            for _ in range(3):
                await cluster.advance(cluster.randomness.uniform(0.6, 0.8) * TTL_S)
                with trio.fail_after(0.5):
                    await client.lease_keep_alive_once(lease.id)
        await client.put("k", b"", lease=lease.id)


async def a_renewal_also_names_a_lease_that_needs_the_log(cluster: Cluster) -> None:
    """That lease has a checkpoint, or its expiry is proposed. The other one is renewed without it."""
    await cluster.leader()
    async with cluster.client() as client:
        silent = await client.lease_grant(TTL_S)
        living = await client.lease_grant(60)
        await cluster.advance(0.7 * TTL_S)
        async with stalled(cluster):
            for _ in range(2):
                connection = cluster.connection(cluster.randomness.choice(cluster.names))
                _, renewed = await connection.request(Method.LEASE_KEEP_ALIVE, [[silent.id, living.id]], 1.5)
                assert renewed == [[living.id, 60]]
                await cluster.advance(TTL_S + 1)


STALL_SCENARIOS: Final[dict[str, Callable[[Cluster], Awaitable[None]]]] = {
    scenario.__name__: scenario
    for scenario in (
        each_member_has_a_holder,
        the_holders_member_dies,
        a_holder_renews_late,
        a_renewal_also_names_a_lease_that_needs_the_log,
    )
}
