"""Short scenarios about locks that wait on a node, and about releases that do not wait."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import trio
from attrs import define, field

from coord.client.client import Client
from coord.client.recipes.session import Session
from coord.errors import CoordError, LockLost, LockTimeout, LockUnreachable
from coord.testing.cluster import Cluster
from simulators.nodes.scenarios.safety import Scenario, others

LOCK: Final = "lock"
WAITER: Final = "waiter"
TTL_S: Final = 60


@define
class Contending:
    """What became of a session that wants the lock, and then keeps it."""

    client: Client
    session: Session
    fence: int = 0
    error: CoordError | None = None
    scope: trio.CancelScope = field(factory=trio.CancelScope)

    async def hold(self) -> None:
        """Wait, and hold the lock until `scope` is cancelled."""
        try:
            with self.scope:
                async with self.session.lock(LOCK) as lock:
                    self.fence = lock.fence
                    await trio.sleep_forever()
        except CoordError as error:
            self.error = error


@asynccontextmanager
async def contending(cluster: Cluster, name: str, *endpoints: str) -> AsyncIterator[Contending]:
    """Yield a new client that holds the lock, or is queued for it."""
    async with (
        cluster.client(name, endpoints=endpoints) as client,
        client.session(TTL_S) as session,
        trio.open_nursery() as nursery,
    ):
        await cluster.advance(0.3)  # it finds the leader, if that is among its endpoints
        one = Contending(client, session)
        nursery.start_soon(one.hold)
        await cluster.advance(0.3)
        yield one
        nursery.cancel_scope.cancel()


async def a_late_release_frees_no_holder(cluster: Cluster) -> None:
    """S26: the delete of a release that did not wait arrives after the session has the lock again."""
    async with (
        cluster.client(WAITER) as client,
        cluster.client() as other,
        client.session(TTL_S) as session,
        other.session(TTL_S) as rival,
    ):
        await cluster.advance(1.0)
        lock = session.lock(LOCK, release_in_background=True)
        core = client._core
        async with lock as first:
            slow = core.active
            assert slow is not None
            cluster.slow(WAITER, slow.endpoint.host, 0.6)
        await cluster.advance(0.01)
        slow.is_silent = True
        client._driver.dispatch()
        assert core.active is not slow, "the next put takes another way, and overtakes the delete"
        async with lock as second:
            assert second.fence > first.fence, "it has adopted the released key"
            await cluster.advance(3.0)
            with suppress(LockTimeout, LockUnreachable):
                async with rival.lock(LOCK, wait=0):
                    raise AssertionError("two own the lock")
        cluster.heal()
        async with rival.lock(LOCK, wait=3):
            pass


async def a_repeated_release_frees_no_holder(cluster: Cluster) -> None:
    """S26: the delete is applied, but never answered. The client sends it under a new number, when it holds again."""
    async with cluster.client(WAITER, timeout=0.4) as client, client.session(TTL_S) as session:
        await cluster.advance(1.0)
        lock = session.lock(LOCK, release_in_background=True)
        async with lock:
            for name in cluster.names:
                cluster.slow(name, WAITER, 0.7)
        async with lock as second:
            cluster.heal()
            await cluster.advance(3.0)
            second.check()


async def a_release_outlasts_an_outage(cluster: Cluster) -> None:
    """S26: the delete finds no node for longer than a call may take."""
    async with cluster.client(WAITER, timeout=1.0) as client, client.session(TTL_S) as session:
        async with session.lock(LOCK, release_in_background=True):
            for name in cluster.names:
                cluster.cut(WAITER, name)
        await cluster.advance(3.0)
        for name in cluster.names:
            cluster.reset(WAITER, name)
        cluster.heal()
        await cluster.advance(5.0)
        assert not [pair async for pair in client.range(LOCK, prefix=True)], "the key is left to its lease"


async def a_cancelled_put_arrives_late(cluster: Cluster) -> None:
    """S26: the delete of a cancelled wait takes a faster way than its put, while the release before both is open."""
    leader, *followers = await others(cluster)
    async with cluster.client(WAITER, endpoints=followers) as client, client.session(TTL_S) as session:
        await cluster.advance(1.0)
        lock = session.lock(LOCK, release_in_background=True)
        async with lock:
            assert client._core.active is not None
            slow = client._core.active.endpoint.host
            cluster.slow(slow, leader, 0.5)

        async def break_link() -> None:
            await cluster.advance(0.1)
            cluster.reset(WAITER, slow)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(break_link)
            with trio.move_on_after(0.05):
                await lock.__aenter__()
        await cluster.advance(3.0)
        cluster.heal()
        assert not [pair async for pair in client.range(LOCK, prefix=True)], "a key holds the lock for nobody"


async def the_disk_of_a_waiters_member_hangs(cluster: Cluster) -> None:
    """S30: that member hears the leader, and confirms reads. But it never gets the entry with the release."""
    leader, *followers = await others(cluster)
    async with contending(cluster, "first", leader) as first, contending(cluster, WAITER, *followers) as waiter:
        (member,) = (name for name in followers if cluster.node(name).locks.load)
        cluster.slow_disk(member, 1e6, log_only=True)
        while cluster.node(member).revision >= cluster.node(leader).revision - 5:
            await first.client.put("filler", b"")
            await cluster.advance(0.005)
        first.scope.cancel()
        await cluster.advance(cluster.node(member).options.request_timeout_s + 4.0)
        assert waiter.fence, "it still waits"
        await cluster.kill(member)


async def a_repeated_wait_meets_an_outdated_member(cluster: Cluster) -> None:
    """S20: there, the waiter's key is the oldest. But it was deleted since, and another program has the lock."""
    leader, outdated, _ = await others(cluster)
    async with contending(cluster, "first", leader) as first, contending(cluster, WAITER, leader, outdated) as waiter:
        cluster.cut(leader, WAITER)
        first.scope.cancel()
        await cluster.advance(0.2)
        cluster.cut(leader, outdated)
        assert await first.client.delete(LOCK + "/", prefix=True) == 1
        async with first.session.lock(LOCK):
            cluster.reset(leader, WAITER)
            cluster.cut(WAITER, leader)
            await cluster.advance(0.5)
            cluster.heal()
            await cluster.advance(5.0)
        assert not waiter.fence, "it owns the lock by a key that is gone"
        assert isinstance(waiter.error, LockLost)


async def a_waiter_keeps_its_place(cluster: Cluster, *, fault: str) -> None:
    """S30: its member fails, and it goes on at another one before those that came later."""
    leader, one, other = await others(cluster)
    async with contending(cluster, "first", other) as first, contending(cluster, WAITER, leader, one) as waiter:
        (member,) = (name for name in cluster.names if cluster.node(name).locks.load)
        async with contending(cluster, "last", other) as last:
            if fault == "isolate":
                cluster.partition([name for name in cluster.names if name != member])
            else:
                await (cluster.stop if fault == "stop" else cluster.kill)(member)
            await cluster.advance(5.0)
            assert not waiter.fence, "two own the lock"
            first.scope.cancel()
            await cluster.advance(1.0)
            assert (waiter.fence > first.fence, last.fence) == (True, 0), "it has not got the lock in its turn"
            cluster.heal()


async def a_release_comes_in_a_snapshot(cluster: Cluster) -> None:
    """S6: the waiter's member never applies the entry with the release."""
    leader, behind, _ = await others(cluster)
    async with contending(cluster, "first", leader) as first, contending(cluster, WAITER, behind) as waiter:
        cluster.cut(leader, behind)
        first.scope.cancel()
        for number in range(100):
            await first.client.put("filler", b"%d" % number)
            await cluster.advance(0.06)
        cluster.reset(leader, behind)
        cluster.heal()
        await cluster.advance(2.0)
        assert cluster.node(behind).installation.installed, "the scenario needs a snapshot"
        assert waiter.fence, "it still waits"


SCENARIOS: Final[dict[str, Scenario]] = {
    "a_late_release_frees_no_holder": a_late_release_frees_no_holder,
    "a_repeated_release_frees_no_holder": a_repeated_release_frees_no_holder,
    "a_release_outlasts_an_outage": a_release_outlasts_an_outage,
    "a_cancelled_put_arrives_late": a_cancelled_put_arrives_late,
    "the_disk_of_a_waiters_member_hangs": the_disk_of_a_waiters_member_hangs,
    "a_repeated_wait_meets_an_outdated_member": a_repeated_wait_meets_an_outdated_member,
    "a_release_comes_in_a_snapshot": a_release_comes_in_a_snapshot,
    **{
        f"a_waiter_keeps_its_place_after_{fault}": partial(a_waiter_keeps_its_place, fault=fault)
        for fault in ("kill", "stop", "isolate")
    },
}
OPTIONS: Final[dict[str, dict[str, float]]] = {
    "a_release_comes_in_a_snapshot": {
        "snapshot_count": 10,
        "catch_up_entries": 5,
        "catch_up_entries_max": 5,
        "election_s": 10.0,
    }
}
