"""S30: a member that is out of touch with any leader says so, and its clients look for another one without a flood.

Each scenario asserts that its rule holds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import permutations
from typing import Any, Final

import trio

from coord.client.client import Client
from coord.client.connection.ballast import BALLAST_MAX
from coord.codec import decode
from coord.errors import ApiError, OutcomeUnknown, Unavailable
from coord.protocol import client_protocol
from coord.protocol.ops import ISOLATION_VERSION, SUBPROTOCOL, ServerMessage
from coord.testing.cluster import Cluster
from coord.testing.deterministic import fork
from coord.testing.programs import OUTSIDE
from coord.testing.sim.node import client_url
from coord.transport.link import CLIENT_PING_TIMEOUTS, CLOSE_TRY_LATER
from simulators.nodes.scenarios.safety import Scenario, others
from simulators.nodes.scenarios.slow_disks import writing
from simulators.programs.balancer import Balancer, Policy

_TTL_S: Final = 10
_NOTICED_S: Final = 4.0
"""By this time, a member that was cut off has noticed that."""


def _balancer(cluster: Cluster, *picks: str) -> Balancer:
    return Balancer(cluster, fork(cluster.randomness), list(picks))


def _counting_balancer(cluster: Cluster, victim: str, *, at_victim: int, elsewhere: int) -> Balancer:
    """Return a balancer that picks the member with the fewest connections, after `at_victim` dials to `victim`."""
    bystanders = Counter({name: elsewhere for name in cluster.names if name != victim})
    return Balancer(cluster, fork(cluster.randomness), [victim] * at_victim, Policy.FEWEST, bystanders)


def _isolate(cluster: Cluster, *names: str) -> None:
    cluster.partition(names, [other for other in cluster.names if other not in names])


@asynccontextmanager
async def _keeping_a_lock(client: Client, name: str = "l") -> AsyncIterator[None]:
    async with client.session(_TTL_S) as session, session.lock(name) as lock:
        yield
        assert not lock.is_lost, "a lock was lost although a quorum served"


async def holders_use_a_balancer(cluster: Cluster, policy: Policy) -> None:
    """Each member has twelve programs. Those at the member that is then cut off keep their locks."""
    await cluster.leader()
    victim = cluster.randomness.choice(cluster.names)
    balancer = _counting_balancer(cluster, victim, at_victim=12, elsewhere=12)
    balancer.policy = policy
    async with AsyncExitStack() as stack:
        for number in range(12):
            client = await stack.enter_async_context(balancer.client())
            await stack.enter_async_context(_keeping_a_lock(client, f"l{number}"))
            await cluster.advance(0.3)
        _isolate(cluster, victim)
        await cluster.advance(_TTL_S)
    assert not balancer.connections()[victim], "a closed client has left a connection open"


async def programs_have_no_session(cluster: Cluster) -> None:
    """The isolated member has the fewest connections. One program after another still gets through."""
    await cluster.leader()
    victim = cluster.names[0]
    balancer = _counting_balancer(cluster, victim, at_victim=12, elsewhere=12 + BALLAST_MAX - 1)
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(balancer.client()) for _ in range(12)]
        for client in clients:
            await client.put("k", b"")
        _isolate(cluster, victim)
        await cluster.advance(_NOTICED_S)
        for reader, writer, watcher in zip(clients[::3], clients[1::3], clients[2::3], strict=True):
            await reader.get("k")
            await writer.put("k", b"")
            async with watcher.watch("k"):
                pass


async def a_command_knows_two_balancers(cluster: Cluster) -> None:
    """Several endpoints are no help if all of them lead to the isolated member. The client begins during the cut."""
    await cluster.leader()
    victim = cluster.names[0]
    _isolate(cluster, victim)
    await cluster.advance(_NOTICED_S)
    async with _counting_balancer(cluster, victim, at_victim=0, elsewhere=BALLAST_MAX).client("one,two") as client:
        await client.put("k", b"")


async def the_last_client_has_no_room_for_ballast(cluster: Cluster) -> None:
    """With all its ballast, a client is still one connection short. A client that has left adds that one."""
    await cluster.leader()
    victim, healthy, _ = cluster.names
    balancer = _counting_balancer(cluster, victim, at_victim=2, elsewhere=2 + BALLAST_MAX)
    async with balancer.client() as lucky, balancer.client() as unlucky:
        await lucky.put("k", b"")
        await unlucky.put("k", b"")
        _isolate(cluster, victim)
        await cluster.advance(_NOTICED_S)
        balancer.picks.append(healthy)
        await lucky.put("k", b"")
        await unlucky.put("k", b"", timeout=10)


async def ballast_is_bounded_and_ends_with_the_isolation(cluster: Cluster) -> None:
    """One member stays isolated, so its ballast is still open when the quorum is lost too."""
    leader, victim, _ = await others(cluster)
    balancer = _balancer(cluster, *[victim] * (1 + BALLAST_MAX), *[leader] * 100)
    async with balancer.client() as client:
        await client.put("k", b"")
        _isolate(cluster, victim)
        await cluster.advance(_NOTICED_S)
        await client.put("k", b"")
        await cluster.advance(30)
        assert balancer.connections() == {victim: 1 + BALLAST_MAX, leader: 1}
        cluster.partition()
        await cluster.advance(_NOTICED_S)
        with suppress(Unavailable):
            await client.put("k", b"", timeout=20)
        assert balancer.connections().total() == 2 + BALLAST_MAX
        cluster.heal()
        await cluster.advance(10)
        assert balancer.connections().total() == 2


async def a_full_member_gets_its_room_back(cluster: Cluster) -> None:
    """A client that is refused for lack of room closes its ballast, and takes no more in that search."""
    _, victim, _ = await others(cluster)
    balancer = _balancer(cluster, *[victim] * 100)
    async with balancer.client() as client, client.session(60):
        cluster.partition()
        while balancer.connections().total() <= BALLAST_MAX:
            await cluster.advance(0.1)
        await cluster.advance(0.1)
        # A port that the node does not serve stands in for the full node.
        own_port = cluster.network.ports[client_url(victim)]
        refused = await cluster.network.listen(victim, client_url(victim)).accept()
        refused.close(CLOSE_TRY_LATER, "too many connections")
        cluster.network.ports[client_url(victim)] = own_port
        await cluster.advance(10)
        assert balancer.connections().total() == 1
        cluster.heal()


async def a_client_knows_the_members(cluster: Cluster) -> None:
    """A client whose endpoints lead to different members has no balancer to move, so it holds no ballast."""
    await cluster.leader()
    async with cluster.client() as client:
        await client.put("k", b"")
        await cluster.advance(5)
        cluster.partition()
        await cluster.advance(_NOTICED_S)
        dialed = cluster.network.dialed
        with suppress(Unavailable):
            await client.put("k", b"")
        assert cluster.network.dialed > dialed
        assert not client._driver.ballast


async def a_member_only_hears(cluster: Cluster) -> None:
    """The member still knows its leader, and a holder is unlucky seven times. The holder logs in at each connection."""
    leader, victim, other = await others(cluster)
    balancer = _balancer(cluster, *[victim] * 8, leader)
    async with balancer.client(user="u", password="p") as client, _keeping_a_lock(client):
        cluster.cut(victim, leader)
        cluster.cut(victim, other)
        await cluster.advance(3.1)
        assert cluster.node(victim).leader_id
        assert cluster.node(victim).service.is_isolated
        await cluster.advance(1.2 * _TTL_S)
        assert not balancer.picks


async def all_links_are_slow(cluster: Cluster) -> None:
    """With round trips of 0.2 s, no member is isolated until one is cut off. A holder is then unlucky twice."""
    leader, victim, _ = await others(cluster)
    for pair in permutations([*cluster.names, OUTSIDE], 2):
        cluster.slow(*pair, 0.1)
    balancer = _balancer(cluster, *[victim] * 3, leader)
    async with balancer.client() as client, _keeping_a_lock(client):
        await cluster.advance(_TTL_S)
        assert len(balancer.dialed_at) == 1
        _isolate(cluster, victim)
        await cluster.advance(1.5 * _TTL_S)
        assert not balancer.picks


async def the_healthy_member_is_far(cluster: Cluster) -> None:
    """S45: a quick answer of the isolated member must not abort the slow dial that has reached a healthy one."""
    leader, victim, _ = await others(cluster)
    balancer = _balancer(cluster, victim, *[leader, victim] * 20)
    async with balancer.client() as client:
        await client.put("k", b"")
        cluster.slow(leader, OUTSIDE, 1.5)
        _isolate(cluster, victim)
        await cluster.advance(_NOTICED_S)
        await client.put("k", b"", timeout=20)
        assert len(balancer.dialed_at) <= 5


async def a_write_follows_an_answer(cluster: Cluster) -> None:
    """A call that follows an answer at once is usually sent by a shortcut, which would start no dial."""
    leader, victim, _ = await others(cluster)
    async with _balancer(cluster, victim, leader).client() as client:
        await client.put("k", b"")
        _isolate(cluster, victim)
        await cluster.advance(_NOTICED_S)
        await client.get("k", serializable=True)
        began = trio.current_time()
        await client.put("k", b"")
        assert trio.current_time() - began < 0.2, "a write has waited at an isolated member"


async def an_increment_finds_another_member(cluster: Cluster) -> None:
    """An increment leaves an isolated member as promptly as a put does."""
    leader, victim, _ = await others(cluster)
    async with _balancer(cluster, victim, leader).client() as client:
        await client.increment("n")
        _isolate(cluster, victim)
        await cluster.advance(_NOTICED_S)
        assert await client.increment("n", timeout=1) == 2


async def a_disk_stalls(cluster: Cluster) -> None:
    """S54: a member that sends its clients away because of its disk still renews leases, so it is not isolated."""
    _, victim, _ = await others(cluster)
    balancer = _balancer(cluster, *[victim] * 100)
    async with balancer.client() as client, _keeping_a_lock(client), writing(cluster):
        cluster.hang_disk(victim)
        await cluster.advance(1.5 * _TTL_S)
        assert cluster.node(victim).service.is_leaderless
        assert not cluster.node(victim).service.is_isolated
        cluster.repair_disk(victim)


async def a_hello_is_stale(cluster: Cluster) -> None:
    """The member recovers between its own hello and the client's. Only a client that asks for the notice gets it."""
    _, victim, _ = await others(cluster)
    network = cluster.network.endpoint(OUTSIDE, SUBPROTOCOL, CLIENT_PING_TIMEOUTS)
    for version, expected in (ISOLATION_VERSION, [False, True]), (ISOLATION_VERSION - 1, []):
        _isolate(cluster, victim)
        await cluster.advance(_NOTICED_S)
        link = await network.dial(client_url(victim))
        hello = client_protocol.decode_message((await link.recv_many())[0])
        assert isinstance(hello, client_protocol.ServerHello)
        assert hello.is_isolated
        cluster.heal()
        await cluster.advance(_NOTICED_S)
        link.send(client_protocol.hello("raw", 0, version))
        _isolate(cluster, victim)
        messages: list[Any] = []
        with trio.move_on_after(_NOTICED_S):
            while True:
                messages += map(decode, await link.recv_many())
        assert [one[1] for one in messages if one[0] == ServerMessage.ISOLATION] == expected
        link.abort()


async def no_member_has_a_leader(cluster: Cluster) -> None:
    """A client keeps its connection, dials with growing pauses while a write waits, and stops when it is idle."""
    await cluster.leader()
    balancer = _balancer(cluster)
    async with balancer.client() as client:
        await client.put("k", b"v")
        cluster.partition()
        await cluster.advance(10)
        assert len(balancer.dialed_at) == 1, "isolation alone has started a dial"
        for timeout in 20, 1, 1:
            with suppress(Unavailable, OutcomeUnknown):
                await client.put("k", b"w", timeout=timeout)
        await cluster.advance(10)
        count = len(balancer.dialed_at)
        await cluster.advance(30)
        assert len(balancer.dialed_at) == count, "an idle client goes on dialing"
        assert 9 <= count <= 17
        assert await client.get("k", serializable=True) is not None
        assert client._core.counters.connections == 1
        cluster.heal()
        await client.put("k", b"x")


async def a_holder_finds_no_leader(cluster: Cluster) -> None:
    """A holder dials ten times for its lease, and does not dial ever faster as the lease runs out."""
    await cluster.leader()
    balancer = _balancer(cluster)
    async with balancer.client() as client, client.session(_TTL_S):
        cluster.partition()
        await cluster.advance(0.9 * _TTL_S)
        assert len(balancer.dialed_at) == 1 + 10
        cluster.heal()


async def an_idle_client_has_a_standby(cluster: Cluster) -> None:
    """A standby connection is not replaced merely because its member is isolated, as the next one may be too."""
    await cluster.leader()
    async with cluster.client() as client:
        await client.put("k", b"v")
        await cluster.advance(5)
        connections = client._core.counters.connections
        cluster.partition()
        await cluster.advance(30)
        assert len(client._core.connections) == 2
        assert client._core.counters.connections == connections


async def the_quorum_was_lost_long_before(cluster: Cluster) -> None:
    """S19: a write is clearly refused, because it stays at one isolated member."""
    await cluster.leader()
    async with cluster.client() as putter, cluster.client() as adder:
        await putter.put("k", b"")
        await adder.increment("n")
        cluster.partition()
        await cluster.advance(10)
        for call in partial(putter.put, "k", b""), partial(adder.increment, "n"):
            try:
                await call()
            except ApiError as error:
                assert type(error) is Unavailable, error  # noqa: PT017  # the simulators do not use pytest
            else:
                raise AssertionError("a write has succeeded without a quorum")


ISOLATION_SCENARIOS: Final[dict[str, Scenario]] = {
    scenario.__name__: scenario
    for scenario in (
        programs_have_no_session,
        a_command_knows_two_balancers,
        the_last_client_has_no_room_for_ballast,
        ballast_is_bounded_and_ends_with_the_isolation,
        a_full_member_gets_its_room_back,
        a_client_knows_the_members,
        a_member_only_hears,
        all_links_are_slow,
        the_healthy_member_is_far,
        a_write_follows_an_answer,
        an_increment_finds_another_member,
        a_disk_stalls,
        a_hello_is_stale,
        no_member_has_a_leader,
        a_holder_finds_no_leader,
        an_idle_client_has_a_standby,
        the_quorum_was_lost_long_before,
    )
} | {f"holders_use_a_balancer_{one.name.lower()}": partial(holders_use_a_balancer, policy=one) for one in Policy}
