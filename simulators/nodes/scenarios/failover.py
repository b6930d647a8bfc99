"""Scenarios for early suspicion (S10), leader notices (S30) and spread reads. Each one asserts that its rule holds."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import permutations
from typing import Final

import trio
from attrs import define, field

from coord.client.client import Client
from coord.testing.cluster import Cluster

_CALLERS: Final = 40


async def _settled(cluster: Cluster) -> tuple[str, list[str]]:
    """Return the leader and its followers, when these know how punctual it is."""
    await cluster.leader()
    await cluster.advance(cluster.randomness.uniform(1.5, 1.6))
    leader = await cluster.leader()
    return leader, [name for name in cluster.names if name != leader]


def _term(cluster: Cluster) -> int:
    return max(cluster.node(name).raft_term for name in cluster.names)


async def _stall(cluster: Cluster, name: str, seconds: float) -> None:
    cluster.pause(name)
    await cluster.advance(seconds)
    cluster.resume(name)


async def _lose_leader(cluster: Cluster, fault: Callable[[str, list[str]], None]) -> None:
    leader, followers = await _settled(cluster)
    served_at: dict[str, float] = {}
    is_lost = trio.Event()

    async def write(client: Client) -> None:
        await is_lost.wait()
        await client.put("k", b"")

    async def watch(client: Client) -> None:
        async with client.watch("k") as changes:
            while not (await anext(changes)).events:
                pass

    async def lock(client: Client) -> None:
        async with client.session(60) as session, session.lock("l"):
            await is_lost.wait()

    async def run(name: str, job: Callable[[Client], Awaitable[None]], endpoints: list[str]) -> None:
        async with cluster.client(name, endpoints=endpoints) as client:
            await client.put("first", b"")
            await cluster.advance(3.5 if len(endpoints) > 1 else 0)  # it finds the leader meanwhile
            await job(client)
            served_at[name] = trio.current_time()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, "holder", lock, followers[:1])
        for name, job in (("writer", write), ("watcher", watch), ("waiter", lock)):
            nursery.start_soon(run, name, job, [leader, *followers[:2]])
        await cluster.advance(4)
        fault(leader, followers)
        lost_at = trio.current_time()
        is_lost.set()
    took_s = {name: round(at - lost_at, 3) for name, at in served_at.items()}
    assert took_s["writer"] < cluster.node(leader).options.suspicion_s + 0.25, f"writes go on late: {took_s}"
    assert max(took_s.values()) < took_s["writer"] + 0.2, f"somebody stays at the lost leader: {took_s}"
    cluster.resume(leader)
    cluster.heal()


async def the_leader_hangs(cluster: Cluster) -> None:
    """S10, S30: writers go on before the election timeout. Watchers and lock waiters follow within 0.2 s."""
    await _lose_leader(cluster, lambda leader, _: cluster.pause(leader))


async def the_leader_is_cut_off(cluster: Cluster) -> None:
    """S30: the same, although it still answers its clients, and names itself as the leader."""
    await _lose_leader(cluster, lambda leader, followers: cluster.partition([leader], followers))


async def one_follower_misses_the_leader(cluster: Cluster) -> None:
    """S10: its suspicion alone changes nothing."""
    leader, (name, *_) = await _settled(cluster)
    cluster.cut(leader, name)
    await cluster.advance(0.8)
    assert cluster.node(name).raft.suspect
    assert cluster.node(name).leader_id, "a follower has given up a leader that the others hear"
    cluster.heal()


async def links_are_slow_and_uneven(cluster: Cluster) -> None:
    """S10: the delay jumps up and down, by more and more. It stays below the election timeout, so nobody is elected."""
    leader, _ = await _settled(cluster)
    term = _term(cluster)
    for jump_s in (0.06, 0.1, 0.2, 0.35, 0.5, 0.7, 0.7):
        for delay_s in (jump_s, 0.0):
            for pair in permutations(cluster.names, 2):
                cluster.slow(*pair, 0.02 + (delay_s if pair[0] == leader else 0.0))
            await cluster.advance(cluster.randomness.uniform(1.0, 1.2))
    assert _term(cluster) == term, "slow links have caused an election"


async def each_leader_stalls_now_and_then(cluster: Cluster) -> None:
    """S10: the cluster settles, although the stalls come without a warning."""
    await _settled(cluster)
    terms = []
    for _ in range(len(cluster.names) + 3):
        await _stall(cluster, await cluster.leader(), 0.75)
        await _settled(cluster)
        terms.append(_term(cluster))
    assert terms[-1] == terms[-4], f"the elections do not end: {terms}"


@define(eq=False)
class _Crowd:
    """Callers of one client that read a key, while another client writes it."""

    cluster: Cluster
    client: Client
    written: int = 0
    took_s: list[float] = field(factory=list)

    async def read(self) -> None:
        while True:
            least = self.written
            began = trio.current_time()
            pair = await self.client.get("k")
            assert (pair.mod_revision if pair else 0) >= least, "a read has missed an acknowledged write"
            self.took_s.append(trio.current_time() - began)
            await trio.sleep(0.005)

    async def write(self, leader: str) -> None:
        connection = self.cluster.connection(leader)
        while True:
            self.written = await connection.put(b"k", b"")
            await trio.sleep(0.03)

    async def shares(self, seconds: float) -> dict[str, float]:
        """Return the part of the next reads that each member serves."""
        readers = {name: self.cluster.node(name).reader for name in self.cluster.names}
        before = {name: reader.ranges_served for name, reader in readers.items()}
        self.took_s = []
        await trio.sleep(seconds)
        assert self.took_s, "no read is answered"
        return {name: (reader.ranges_served - before[name]) / len(self.took_s) for name, reader in readers.items()}


@asynccontextmanager
async def _crowd(cluster: Cluster, client: Client, callers: int) -> AsyncIterator[_Crowd]:
    crowd = _Crowd(cluster, client)
    await client.get("k")
    await cluster.advance(7)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(crowd.write, await cluster.leader())
        for _ in range(callers):
            nursery.start_soon(crowd.read)
        await cluster.advance(0.9)
        yield crowd
        nursery.cancel_scope.cancel()


async def many_callers_read(cluster: Cluster) -> None:
    """All members share the reads, which stay linearizable. Later, a lone caller reads from the leader again."""
    leader, _ = await _settled(cluster)
    async with cluster.client() as client:
        async with _crowd(cluster, client, _CALLERS) as crowd:
            shares = await crowd.shares(0.4)
            assert max(shares.values()) < 1.3 / len(shares), f"reads are not spread: {shares}"
            async with cluster.client() as lone:
                members = [(await lone.range_response("k")).header.member_id for _ in range(30)]
            assert len(set(members[-8:])) == 1, "a lone get goes to a follower"
        async with _crowd(cluster, client, 1) as crowd:
            shares = await crowd.shares(0.2)
            assert sum(shares.values()) == shares[leader], "a lone caller reads from followers"
            assert len(client._core.connections) == 2


async def a_follower_fails_its_readers(cluster: Cluster) -> None:
    """It is far away, and then another one hangs. No read fails, and few wait."""
    _, (far, hung, *_) = await _settled(cluster)
    async with cluster.client("reader") as client, _crowd(cluster, client, _CALLERS) as crowd:
        cluster.slow(far, "reader", 0.15)
        await cluster.advance(0.6)
        assert (await crowd.shares(0.4))[far] < 0.1, "a slow follower keeps its share"
        cluster.pause(hung)
        await crowd.shares(0.6)
        assert 0.2 < max(crowd.took_s) < 0.4, "reads wait for a hung follower"
        cluster.resume(hung)


FAILOVER_SCENARIOS: Final[dict[str, Callable[[Cluster], Awaitable[None]]]] = {
    scenario.__name__: scenario
    for scenario in (
        the_leader_hangs,
        the_leader_is_cut_off,
        one_follower_misses_the_leader,
        links_are_slow_and_uneven,
        each_leader_stalls_now_and_then,
        many_callers_read,
        a_follower_fails_its_readers,
    )
}
