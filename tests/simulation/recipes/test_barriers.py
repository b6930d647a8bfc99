"""Barriers of real clients on a simulated cluster, where some members and programs die."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest
import trio
from attrs import define

from coord.client.client import Client
from coord.errors import BarrierBroken, CoordError
from coord.testing import Cluster
from simulators.nodes.scenarios.safety import play
from tests.simulation.faults import TTL_S, disturb

pytestmark = pytest.mark.slow

NAME = "step"


def test_a_dead_waiter_is_replaced_and_a_dead_participant_blocks_no_other() -> None:
    async def scenario(cluster: Cluster) -> None:
        log: list[str] = []

        async def take_part(name: str, seconds: float) -> None:
            async with cluster.client() as client, client.session(ttl=TTL_S) as session:
                try:
                    async with session.double_barrier(NAME, 3):
                        log.append(f"{name} is in")
                        await cluster.advance(seconds)
                except BarrierBroken:
                    log.append(f"{name} is told")

        cluster.launch("dies waiting", take_part, "dies waiting", 0.0)
        await cluster.advance(1.0)
        await cluster.kill("dies waiting")
        cluster.launch("a", take_part, "a", 1.0)
        # Two of three programs have arrived, and one of them is dead. Its lease ends before the others come.
        await cluster.advance(3.0 * TTL_S)
        cluster.launch("b", take_part, "b", 2.0)
        await cluster.advance(1.0)
        assert log == []
        cluster.launch("dies inside", take_part, "dies inside", 100.0)
        await cluster.advance(0.5)
        assert sorted(log) == ["a is in", "b is in", "dies inside is in"]
        leader = await cluster.leader()
        await cluster.kill(leader)
        await cluster.kill("dies inside")
        await cluster.advance(3.0)
        assert len(log) == 3, "the lease of the dead one still lives"
        await cluster.advance(2.0 * TTL_S)
        assert sorted(log[3:]) == ["a is told", "b is told"]
        async with cluster.client() as client:
            assert [pair async for pair in client.range(f"{NAME}/", prefix=True)] == []
        assert not any(member.host.log.of("client.keys.deleted") for member in cluster.members.values()), "routine"

    play(scenario)


def test_a_barrier_holds_until_it_is_released_or_its_holder_is_dead() -> None:
    async def scenario(cluster: Cluster) -> None:
        passed: list[float] = []

        async def hold() -> None:
            async with cluster.client() as client, client.session(ttl=TTL_S) as session:
                assert await client.barrier("up").hold(lease=session.lease)
                await trio.sleep_forever()

        async def wait() -> None:
            async with cluster.client() as client:
                await client.barrier("up").wait()
                passed.append(trio.current_time())

        cluster.launch("holder", hold)
        await cluster.advance(1.0)
        cluster.launch("waits", wait)
        cluster.launch("is cut off", wait)
        await cluster.advance(1.0)
        await cluster.kill(await cluster.leader())
        cluster.partition(["is cut off"], cluster.names)
        await cluster.advance(4.0 * TTL_S)
        assert passed == []
        cluster.pause("waits")
        killed_at = trio.current_time()
        await cluster.kill("holder")
        await cluster.advance(4.0 * TTL_S)
        cluster.heal()
        cluster.resume("waits")
        await cluster.advance(10.0)
        assert len(passed) == 2
        assert min(passed) > killed_at + 4.0 * TTL_S

    play(scenario)


@define(eq=False)
class Rounds:
    """Programs that meet at a barrier again and again, with sessions that may be lost."""

    cluster: Cluster
    randomness: random.Random
    entered: int = 0
    is_over: bool = False

    async def work(self) -> None:
        while not self.is_over:
            with suppress(CoordError):
                async with self.cluster.client() as client:
                    while not self.is_over:
                        await self.meet(client)

    async def meet(self, client: Client) -> None:
        with trio.move_on_after(5.0 * TTL_S):
            async with client.session(ttl=TTL_S) as session, session.double_barrier(NAME, 3):
                self.entered += 1
                await trio.sleep(self.randomness.choice([0.1, 1.0, 2.0]))


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [1, 2])
def test_a_double_barrier_works_again_after_any_fault(seed: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        rounds = Rounds(cluster, random.Random(f"rounds {seed}"))
        programs = [f"p{number}" for number in range(4)]
        for name in programs:
            cluster.launch(name, rounds.work)
        for _ in range(5):
            await disturb(cluster, rounds.randomness, programs, lambda name: cluster.launch(name, rounds.work) and None)
        entered = rounds.entered
        await cluster.advance(6.0 * TTL_S)
        assert rounds.entered > entered + 9, "they get on when all is well again"
        rounds.is_over = True
        await cluster.advance(7.0 * TTL_S)
        async with cluster.client() as client:
            assert [pair async for pair in client.range(f"{NAME}/", prefix=True)] == []
            assert await client.leases() == []

    play(scenario, seed)
