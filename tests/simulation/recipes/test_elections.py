"""Elections of real clients on a simulated cluster, and what observers see of them."""

from __future__ import annotations

import random
import re
from contextlib import suppress
from itertools import count

import pytest
import trio
from attrs import define, field

from coord.client.client import Client
from coord.client.recipes.observer import Owner
from coord.errors import CoordError, LeadershipLost
from coord.testing import Cluster
from simulators.nodes.scenarios.safety import play
from simulators.programs.beliefs import Belief, Observer
from tests.long_runs import long_run
from tests.simulation.faults import TTL_S, disturb


@define(eq=False)
class Election:
    """Programs that want to lead, and one that observes."""

    cluster: Cluster
    randomness: random.Random
    observer: Observer
    led: int = 0
    proclaimed: dict[int, list[bytes]] = field(factory=dict)
    """The values that each owner has proclaimed or tried to proclaim, by fence."""
    seen: list[Owner | None] = field(factory=list)
    is_over: bool = False

    async def work(self, run: str) -> None:
        while not self.is_over:
            with suppress(CoordError):
                async with self.cluster.client() as client:
                    while not self.is_over:
                        with suppress(CoordError):
                            await self.lead(client, run)
                        await trio.sleep(0.2)

    async def lead(self, client: Client, run: str) -> None:
        value = run.encode()
        async with client.session(ttl=TTL_S) as session, session.lead("a", value) as leadership:
            self.observer.enter(Belief(leadership, "a", "lead", run))
            self.led += 1
            values = self.proclaimed[leadership.fence] = [value]
            for number in range(self.randomness.choice([0, 1, 3])):
                values.append(b"%s %d" % (value, number))
                await leadership.proclaim(values[-1])
                await client.put("who", values[-1], fence=leadership)
                await trio.sleep(self.randomness.choice([0.0, 1.0]))
            if self.randomness.random() < 0.3:
                await leadership.resign()
            await trio.sleep(self.randomness.choice([0.0, 2.0]))

    async def observe(self) -> None:
        """Observe from beginning to end in a single block."""
        async with self.cluster.client("looker") as client, client.observe("a") as owners:
            async for owner in owners:
                self.seen.append(owner)

    def check_seen(self) -> None:
        """Check that there was one owner at a time, and that observers saw only what the owners had proclaimed."""
        fences = [owner.fence for owner in self.seen if owner is not None]
        assert fences == sorted(fences)
        for owner in self.seen:
            if owner is not None:
                # An owner that was killed or lost before it knew that it led is seen with the value of its candidacy.
                values = self.proclaimed.get(owner.fence)
                assert owner.value in values if values else re.fullmatch(rb"p\d \d+", owner.value)
        assert len(set(fences)) > 5


def elect(seed: int, faults: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        scenario = Election(cluster, random.Random(f"elections {seed}"), Observer(cluster.trace))
        cluster.launch("looker", scenario.observe)
        programs = [f"p{number}" for number in range(3)]
        runs = count()

        def launch(name: str) -> None:
            run = scenario.observer.running[name] = f"{name} {next(runs)}"
            cluster.launch(name, scenario.work, run)

        for name in programs:
            launch(name)
        for _ in range(faults):
            await disturb(cluster, scenario.randomness, programs, launch)
        led = scenario.led
        await cluster.advance(4.0 * TTL_S)
        assert scenario.led > led + 3, "they get on when all is well again"
        scenario.is_over = True
        await cluster.advance(6.0 * TTL_S)
        assert scenario.seen[-1] is None, "in the end everybody has left, and it is seen"
        scenario.check_seen()
        assert scenario.observer.violations == []
        async with cluster.client() as client:
            assert [pair async for pair in client.range("a/", prefix=True)] == []
            assert await client.leases() == []
        await cluster.kill("looker")

    play(scenario, seed)


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("seed", [1, 2])
def test_there_is_one_owner_at_a_time_and_observers_see_them_in_order(seed: int) -> None:
    elect(seed, faults=5)


@pytest.mark.sim
@pytest.mark.parametrize("seed", long_run(range(200, 215)))
def test_more_seeds(seed: int) -> None:
    elect(seed, faults=12)


@pytest.mark.slow
def test_a_paused_leader_is_replaced_and_stops_when_it_wakes() -> None:
    async def scenario(cluster: Cluster) -> None:
        log: list[str] = []

        async def lead() -> None:
            async with cluster.client() as client, client.session(ttl=TTL_S) as session:
                try:
                    async with session.lead("a", b"first") as leadership:
                        log.append("first leads")
                        await trio.sleep_forever()
                finally:
                    log.append("first has stopped")
                    with pytest.raises(LeadershipLost):
                        leadership.check()

        async def give_up() -> None:
            with pytest.raises(LeadershipLost):
                await lead()

        async with cluster.client() as client, client.session(ttl=TTL_S) as session:
            cluster.launch("first", give_up)
            await cluster.advance(1.0)
            paused_at = trio.current_time()
            cluster.pause("first")
            async with session.lead("a", b"second", wait=5 * TTL_S):
                # The next owner must not come before the lease can have ended, and not long after.
                assert TTL_S - TTL_S / 3 <= trio.current_time() - paused_at <= 1.5 * TTL_S + 1.0
                assert log == ["first leads"]
                cluster.resume("first")
                await cluster.advance(0.1)
                assert log == ["first leads", "first has stopped"]

    play(scenario)
