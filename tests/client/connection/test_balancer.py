"""One endpoint, behind which a balancer sends some connections to a lost host."""

from __future__ import annotations

from random import Random

import pytest
import trio

from coord.client.client import connect
from coord.client.connection.endpoints import Endpoint
from coord.client.connection.reconnect import DIALS_MAX
from coord.testing.memory_links import MemoryWire
from coord.transport.link import Link, LinkFailed
from tests.client.recipes.async_rig import ONE
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network, run


class Balancer(Network):
    def __init__(self, nursery: trio.Nursery, *, accepts: bool = False) -> None:
        super().__init__(nursery, {ONE: MachineNode()})
        self.accepts = accepts
        self.to_lose = 0
        self.delay_s = 0.0
        self.dialed_at: list[float] = []

    def lose_host(self, dials: int) -> None:
        self.to_lose = dials
        self.dialed_at.clear()
        for _, wire in self.wires:
            wire.hold()

    async def dial(self, endpoint: Endpoint, timeout: float) -> Link:
        self.dialed_at.append(trio.current_time())
        if not self.to_lose or str(endpoint) != ONE:
            await trio.sleep(self.delay_s)
            return await super().dial(endpoint, timeout)
        self.to_lose -= 1
        if self.accepts:
            return MemoryWire(client="client", server=ONE).client
        await trio.sleep(timeout)
        raise LinkFailed("no answer")

    def client(self, *others: str) -> connect:
        return connect([ONE, *others], random=Random(1), dial=self.dial, clock=trio.current_time)


@pytest.mark.parametrize("accepts", [False, True])
@pytest.mark.parametrize(("ttl", "lost_dials", "others"), [(10, 1, ()), (10, 7, ()), (5, 6, ()), (10, 5, ("down:1",))])
def test_a_lock_outlasts_dials_that_hang(ttl: int, lost_dials: int, others: tuple[str, ...], accepts: bool) -> None:
    async def test(nursery: trio.Nursery) -> None:
        balancer = Balancer(nursery, accepts=accepts)
        async with balancer.client(*others) as client, client.session(ttl) as session, session.lock("a") as lock:
            balancer.lose_host(lost_dials)
            await trio.sleep(3 * ttl)
            assert not lock.is_lost
            assert not balancer.to_lose

    run(test)


def test_dials_are_bounded() -> None:
    async def test(nursery: trio.Nursery) -> None:
        balancer = Balancer(nursery)
        async with balancer.client() as client, client.session():
            balancer.lose_host(1000)
            await trio.sleep(20)
        assert sum(at < balancer.dialed_at[0] + 5 for at in balancer.dialed_at) == DIALS_MAX

    run(test)


def test_a_slow_dial_is_not_given_up_and_seldom_repeated_without_a_session() -> None:
    async def test(nursery: trio.Nursery) -> None:
        balancer = Balancer(nursery)
        balancer.delay_s = 4.5
        async with balancer.client() as client:
            await client.put("k", b"v")
            assert trio.current_time() == 4.5
            await trio.sleep(20)
        assert balancer.dialed_at == [0, 1, 3]
        assert len(balancer.wires) == 1

    run(test)


def test_a_slow_node_gets_one_password(monkeypatch: pytest.MonkeyPatch) -> None:
    logins = []

    async def log_in(*_: object) -> list[bytes]:
        logins.append(trio.current_time())
        await trio.sleep(3.1)
        return []

    async def test(nursery: trio.Nursery) -> None:
        balancer = Balancer(nursery)
        balancer.delay_s = 1.5
        async with connect(ONE, dial=balancer.dial, user="alice", password="secret") as client:
            await client.put("k", b"v")
        assert balancer.dialed_at == [0, 1]
        assert logins == [1.5]

    monkeypatch.setattr("coord.client.connection.reconnect.Reconnector._log_in", log_in)
    run(test)


def test_ballast_is_among_the_sockets_that_a_forked_child_closes() -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with Balancer(nursery).client() as client:
            link = MemoryWire().client
            client._driver.ballast.append(link)
            client._driver.abort_links()
            assert link.closed is not None

    run(test)
