"""Clients of a cluster that is slow, or of which a part does not serve (S30, S45)."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio

from coord.errors import DeadlineExceeded, no_leader
from coord.limits import PING_TIMEOUT_S, REPLACED_CONNECTIONS_MAX, SEND_BUFFER_HIGH_BYTES
from coord.testing import open_cluster, run_seeded
from coord.transport.link import CLIENT_PING_TIMEOUTS
from tests.client.fake_node import FakeNode
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network, a_client, a_network, run, run_until_idle


class SlowNetwork(Network):
    """A dial takes three round trips, as with TLS."""

    round_trip_s = 0.0

    def slow(self, round_trip_s):
        self.round_trip_s = round_trip_s
        for _, wire in self.wires:
            wire.client.delay_s = wire.server.delay_s = round_trip_s / 2

    async def dial(self, endpoint, timeout):
        assert timeout > 3 * self.round_trip_s
        await trio.sleep(3 * self.round_trip_s)
        link = await super().dial(endpoint, timeout)
        self.slow(self.round_trip_s)
        return link


@asynccontextmanager
async def connected(nursery, endpoints, round_trip_s=0.0):
    node = MachineNode()
    network = SlowNetwork(nursery, {f"n{number}:1": node for number in range(endpoints)})
    network.ping_timeouts = CLIENT_PING_TIMEOUTS
    network.slow(round_trip_s)
    async with a_client(network, clock=trio.current_time) as client:
        await trio.sleep(10)
        yield node, network, client


def node_of(network, client):
    return network.nodes[str(client._core.active.endpoint)]


@pytest.mark.slow
@pytest.mark.parametrize("endpoints", [1, 2, 3])
@pytest.mark.parametrize("after_s", [0.1, 2.0, 3.3])
def test_a_lock_outlasts_the_silent_loss_of_all_connections(endpoints, after_s):
    async def test(nursery):
        async with connected(nursery, endpoints) as (_, network, client):
            async with client.session() as session, session.lock("job"):
                for _ in range(3):
                    await trio.sleep(after_s)
                    for _, wire in network.wires:
                        wire.hold()
                    await trio.sleep(20)
            assert len(client._core.connections) == min(endpoints, 2)

    run(test)


def test_a_lock_outlasts_the_silent_loss_of_a_connection_that_is_full():
    async def test(nursery):
        async with connected(nursery, 1) as (_, network, client), client.session() as session, session.lock("job"):
            network.wires[0][1].hold()
            values = {f"k{number}": bytes(SEND_BUFFER_HIGH_BYTES // 8) for number in range(24)}
            await client.put_many(values, timeout=30)
            await trio.sleep(10)

    run(test)


def test_a_client_with_one_endpoint_dials_again_if_the_member_behind_it_refuses():
    async def test(nursery):
        network = a_network(nursery, "balancer:1")
        async with a_client(network) as client:
            node_of(network, client).refusals = [no_leader()] * 1000
            network.nodes["balancer:1"] = FakeNode(member_id=9)
            assert (await client.range_response("k")).header.member_id == 9

    run(test)


@pytest.mark.parametrize("endpoints", [1, 2, 3])
def test_a_late_answer_serves_its_call(endpoints):
    async def test(nursery):
        async with connected(nursery, endpoints) as (node, network, client):
            await client.put("k", b"old")
            for _, wire in network.wires:
                wire.server.delay_s = 4.5
            network.down = set(network.nodes)
            assert await client.put("k", b"new") == node.revision == 3
            assert (await client.get("k")).value == b"new"

    run(test)


def test_a_replaced_connection_stays_open_for_its_answer_and_no_longer():
    async def test(nursery):
        async with connected(nursery, 3) as (node, network, client):

            async def answer_first_attempt():
                await run_until_idle()
                (first,) = [one for one in node.sessions if one.withheld]
                await trio.sleep(50)
                assert len(network.dialed) > 2
                assert len(node.sessions) <= 2 + REPLACED_CONNECTIONS_MAX
                first.release()

            node.is_silent = True
            nursery.start_soon(answer_first_attempt)
            await client.get("k", timeout=60)
            await trio.sleep(1)
            assert len(node.sessions) == 2
            with pytest.raises(DeadlineExceeded):
                await client.get("k")
            assert all(one.is_idle for one in client._core.connections)

    run(test)


@pytest.mark.parametrize("endpoints", [1, 3])
def test_a_long_round_trip_causes_no_retry_and_a_release_is_awaited(endpoints):
    async def test(nursery):
        async with connected(nursery, endpoints, 1.1) as (node, _, client):
            async with client.session() as session, session.lock("job"):
                await trio.sleep(30)
            assert not node.leases_left
            assert (client.counters.retries, client.counters.failures) == (0, 0)
            assert client.counters.connections == min(endpoints, 2)

    run(test)


def test_a_session_whose_grant_took_longer_than_its_ttl_is_not_lost():
    async def test(nursery):
        async with connected(nursery, 1) as (node, _, client):
            node.refusals = [no_leader()] * 16
            began = trio.current_time()
            async with client.session(2) as session:
                assert trio.current_time() - began > 2
                await trio.sleep(5)
                session.check()

    run(test)


def test_an_idle_watch_leaves_a_member_that_answers_only_pings():
    async def test(nursery):
        network = a_network(nursery, "n1:1", "n2:2")
        async with a_client(network) as client, client.watch("k") as watch:
            await trio.sleep(60)
            assert not client.counters.watches_resumed
            first = node_of(network, client)
            (other,) = [one for one in network.nodes.values() if one is not first]
            first.is_silent = other.is_silent = True
            await trio.sleep(PING_TIMEOUT_S + 0.1)
            assert not watch.is_live
            other.is_silent = False
            for session in other.sessions:
                session.release()
            other.put(b"k", b"v")
            with trio.fail_after(2 * PING_TIMEOUT_S):
                assert (await anext(watch)).revision == 2
            assert watch.is_live

    run(test)


def test_a_new_watch_leaves_a_member_that_answers_only_pings():
    async def test(nursery):
        network = a_network(nursery, "n1:1", "n2:2")
        async with a_client(network) as client:
            node_of(network, client).is_silent = True
            async with client.watch("k") as watch:
                assert watch.is_live

    run(test)


def test_a_watch_stays_while_an_event_is_on_its_way():
    async def test(nursery):
        network = a_network(nursery, "n1:1")
        async with a_client(network) as client, client.watch("k") as watch:
            network.wires[0][1].server.delay_s = 3 * PING_TIMEOUT_S
            node_of(network, client).put(b"k", b"large")
            await anext(watch)
            assert not client.counters.watches_resumed

    run(test)


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("fault", ["hang_disk", "fill_disk", "drop_flows"])
def test_all_work_moves_from_a_member_that_does_not_serve(fault):
    async def test():
        async with open_cluster(3, seed=1) as cluster:
            leader = await cluster.leader()
            followers = [name for name in cluster.names if name != leader]
            async with (
                cluster.client(endpoints=[leader]) as holder,
                cluster.client("app", endpoints=followers) as client,
                holder.session() as first,
                client.session() as second,
                client.watch("k") as watch,
                trio.open_nursery() as nursery,
            ):

                async def wait():
                    with trio.fail_after(20):
                        async with second.lock("job") as lock:
                            await client.put("k", b"mine", fence=lock)
                            assert (await client.get("k")).value == b"mine"
                        assert (await anext(watch)).events[0].kv.value == b"mine"

                async with first.lock("job"):
                    nursery.start_soon(wait)
                    await trio.sleep(1)
                    name = client._core.active.endpoint.host
                    getattr(cluster, fault)(name, *(["app"] if fault == "drop_flows" else []))
                    for _ in range(40):
                        await holder.put("filler", bytes(20_000))

    run_seeded(1, test)


def test_a_handshake_that_makes_progress_may_take_longer_than_the_timeout():
    class WithLogin(FakeNode):
        def ask(self, method, arguments):
            return "token"

    async def test(nursery):
        network = SlowNetwork(nursery, {"n1:1": WithLogin()})
        network.slow(1.3)
        async with a_client(network, user="app", password="secret") as client:
            assert trio.current_time() > 5
            await client.put("k", b"v")

    run(test)
