"""Scenarios for renewals of leases (S22) and for readiness (S41, S44). Each one asserts that its rule holds."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from coord.errors import ApiError, ConnectionLost
from coord.protocol.ops import Method, Op
from coord.testing.checks.history import WatchEnd, WatchRecord
from coord.testing.cluster import Cluster
from simulators.nodes.operator import Operator

_LIVING: Final = 7
_ENDING: Final = 8
_SERIALIZABLE_READ: Final = [b"k", b"", 0, 0, 0, 0, True]


async def _grant(cluster: Cluster, name: str, lease: int, ttl_s: int) -> None:
    await cluster.connection(name).write(0, 0, [0, int(Op.LEASE_GRANT), None, [ttl_s, lease]], 5.0)


async def _renewed_for_s(cluster: Cluster, name: str, lease: int) -> int | None:
    """Return the TTL that a renewal gets within half a second, or None."""
    try:
        _, ((_, ttl_s),) = await cluster.connection(name).request(Method.LEASE_KEEP_ALIVE, [[lease]], 0.5)
    except ApiError:
        return None
    return int(ttl_s)


async def all_members_are_starved(cluster: Cluster) -> None:
    """S22: a lease of 3 s that nobody renews gains no more than the longest stall and one TTL."""
    leader = await cluster.leader()
    await _grant(cluster, leader, _ENDING, 3)
    began = trio.current_time()
    machine = cluster.node(leader).machine
    while machine.lease_ttl(_ENDING):
        assert trio.current_time() - began < 9.0, "a lease that nobody renews does not end on a starved host"
        for name in cluster.names:
            cluster.pause(name)
        await cluster.advance(0.45)
        for name in cluster.names:
            cluster.resume(name)
        await cluster.advance(0.05)
    assert trio.current_time() - began > 5.5, "the stalls were counted against a lease"


async def a_revoke_is_committed_but_not_applied(cluster: Cluster) -> None:
    """S22, S41: while apply takes long, all members stay ready and renew leases, but not the one that is revoked."""
    leader = await cluster.leader()
    await _grant(cluster, leader, _LIVING, 4)
    await _grant(cluster, leader, _ENDING, 60)
    await cluster.advance(0.5)
    nodes = [cluster.node(name) for name in cluster.names]
    for node in nodes:
        node.applier.is_held = True

    async def count_slices() -> None:
        while nodes[0].applier.is_held:
            for node in nodes:
                node.applier.slices += 1
            await trio.sleep(0.1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(count_slices)
        revoke = [0, int(Op.LEASE_REVOKE), None, [_ENDING]]
        nursery.start_soon(cluster.connection(leader).write, 0, 0, revoke, 30.0)
        # The living lease gets a checkpoint meanwhile. The entry that clears it is not applied either.
        await cluster.advance(2.0)
        assert cluster.node(leader).leases.checkpointed
        for name in cluster.names * 4:
            assert await _renewed_for_s(cluster, name, _LIVING) == 4, "a renewal waits for apply"
            assert not await _renewed_for_s(cluster, name, _ENDING), "a lease is renewed after its revoke is committed"
            assert cluster.node(name).service.health()["linearizable_read"] is None, "readiness waits for apply"
        for node in nodes:
            node.applier.is_held = False
            node.loop.wake()
    await cluster.advance(0.5)
    assert [await _renewed_for_s(cluster, leader, lease) for lease in (_LIVING, _ENDING)] == [4, 0]


async def a_member_receives_but_cannot_send(cluster: Cluster) -> None:
    """S41: it hears heartbeats and so knows a leader. Still it is not ready, and ends its watches."""
    leader = await cluster.leader()
    name = next(name for name in cluster.names if name != leader)
    node = cluster.node(name)
    watch = WatchRecord("watcher", b"k", b"", 0, 0)
    await cluster.advance(1.0)
    await cluster.connection(name).watch(watch, int)
    for _ in range(50):
        await cluster.advance(0.1)
        assert node.service.health()["linearizable_read"] is None, "an idle member is not ready"
    assert not any(isinstance(item, WatchEnd) for item in watch.received)
    # After an older round, the member would be suspended at the next check, and so be not ready for another reason.
    while node.readiness.since_confirmed_s() > 0.2:
        await cluster.advance(0.05)
    handlers = node.consensus.handlers
    send, handlers.send = handlers.send, lambda messages: None
    await cluster.advance(2.1)
    assert node.service.health()["linearizable_read"] is not None, "a member that cannot call out is ready"
    await cluster.advance(1.1)
    assert node.leader_id
    assert watch.has_ended, "a watch stays on a member that cannot call out"
    handlers.send = send
    await cluster.advance(1.0)
    assert node.service.health()["linearizable_read"] is None, "a member that can call out again is not ready"


async def a_member_joins_over_narrow_links(cluster: Cluster) -> None:
    """S44, S45: it needs many seconds to catch up. Even a serializable read there shows no earlier state."""
    writer = cluster.connection(await cluster.leader())
    name = cluster.new_name()
    for _ in range(30):
        await writer.put(b"k", bytes(1000))
    newest = await writer.put(b"k", b"new")
    for other in cluster.names:
        cluster.narrow(other, name, 5000)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Operator(cluster, cluster.randomness, lambda: False).add, name)
        revision = None
        while revision is None:
            await cluster.advance(0.1)
            if name in cluster.members:
                with suppress(ApiError, ConnectionLost):
                    revision, _ = await cluster.connection(name).request(Method.RANGE, _SERIALIZABLE_READ, 0.5)
        assert revision >= newest, "a member that began empty shows the past"
    cluster.heal()


READ_SCENARIOS: Final[dict[str, Callable[[Cluster], Awaitable[None]]]] = {
    scenario.__name__: scenario
    for scenario in (
        all_members_are_starved,
        a_revoke_is_committed_but_not_applied,
        a_member_receives_but_cannot_send,
        a_member_joins_over_narrow_links,
    )
}
