"""Clients of a member without a leader: they try other members while there is time, and then report the reason."""

from __future__ import annotations

from random import Random

import pytest
import trio

from coord.client import op
from coord.client.client import connect
from coord.client.connection.endpoints import Endpoint
from coord.errors import ConnectionFailed, Unavailable, no_leader
from coord.protocol.ops import Notification
from coord.testing.memory_links import MemoryWire
from coord.transport.link import CLOSE_TRY_LATER, Link
from tests.client.fake_node import FakeNode
from tests.client.sync import test_client as test_blocking
from tests.client.threaded_fakes import listening
from tests.client.trio_fakes import Network, a_client, a_network, run, run_until_idle

ALONE = "etcdserver: no leader: n1 waits for n2, n3"


def test_the_first_no_leader_error_makes_a_client_fail_over() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, "n1:1", "n2:2")
        async with a_client(network) as client:
            await client.get("k")
            await run_until_idle()
            first = max(network.nodes, key=lambda name: len(network.nodes[name].frames))
            network.nodes[first].refusals = [no_leader(f"n{number} waits") for number in range(100)]
            await client.put("k", b"v")
            assert len(network.nodes[first].refusals) == 99

    run(test)


def test_the_last_attempt_of_a_write_leaves_time_for_its_answer() -> None:
    """S14: without an answer, a write that was certainly not applied would be reported as one that may have been."""

    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, "n1:1")
        node = network.nodes["n1:1"]
        async with a_client(network) as client:
            await client.get("k")
            node.refusals = [no_leader("n1 waits for n2")] * 1000

            async def fall_silent() -> None:
                await trio.sleep(1.55)
                node.is_silent = True

            nursery.start_soon(fall_silent)
            with pytest.raises(Unavailable, match="n1 waits for n2") as caught:
                await client.put("k", b"v", timeout=2.0)
            assert type(caught.value) is Unavailable

    run(test)


def test_the_blocking_clients_last_attempt_leaves_time_too() -> None:
    with listening(FakeNode()) as (listener,), test_blocking.a_client(listener) as client:
        client.get("k")
        listener.node.refusals = [no_leader(ALONE)] * 1000
        with pytest.raises(Unavailable, match="n1 waits for n2, n3") as caught:
            client.put("k", b"v", timeout=0.6)
        assert type(caught.value) is Unavailable
        tries = 1000 - len(listener.node.refusals)
        assert 1 <= tries <= 4


@pytest.mark.parametrize("in_a_fragment", [False, True])
def test_a_watch_that_lost_its_leader_resumes_elsewhere_without_a_gap_or_a_duplicate(in_a_fragment: bool) -> None:
    """S30."""

    async def test(nursery: trio.Nursery) -> None:
        state = FakeNode()
        network = Network(nursery, {"n1:1": state, "n2:2": state})
        async with a_client(network) as client, client.watch("k", prefix=True) as watch:
            await run_until_idle()
            state.put(b"k1", b"1")
            first, standby = state.sessions
            (watch_id,) = first.watches
            if in_a_fragment:
                event = [0, [b"k2", 3, 3, 1, 0, b"2"], None]
                first.send_notifications([[int(Notification.EVENTS), [watch_id], 3, [event], True]])
            first.watches.clear()
            state.put(b"k2", b"2")
            first.send_notifications([[int(Notification.CANCELED), [watch_id], 0, no_leader().text]])
            await run_until_idle()
            await trio.sleep(0.1)
            assert not first.watches
            assert standby.watches, "it went to the other member at once"
            state.put(b"k3", b"3")
            got = [await watch.__anext__() for _ in range(3)]
            assert [(batch.revision, len(batch.events)) for batch in got] == [(2, 1), (3, 1), (4, 1)]

    run(test)


def test_a_node_without_a_cluster_names_the_members_it_waits_for() -> None:
    async def dial(endpoint: Endpoint, timeout: float) -> Link:
        await trio.lowlevel.checkpoint()
        wire = MemoryWire(client="client", server=str(endpoint))
        wire.server.close(CLOSE_TRY_LATER, ALONE)
        return wire.client

    async def test(nursery: trio.Nursery) -> None:
        with pytest.raises(Unavailable) as caught:
            async with connect("n1:1", random=Random(1), dial=dial, timeout=2.0):
                pass
        assert caught.value.text == ALONE

    run(test)


def test_a_client_of_a_node_without_a_cluster_waits_for_it_and_then_belongs_to_it() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, "n1:1")
        node = network.nodes["n1:1"]
        cluster, node.cluster_id = node.cluster_id, 0
        node.refusals = [no_leader(ALONE)] * 1000
        async with a_client(network, timeout=3.0) as client:
            with pytest.raises(Unavailable, match="n1 waits for n2, n3"):
                await client.put("k", b"v")

            async def form_a_cluster() -> None:
                await trio.sleep(1)
                node.cluster_id = cluster
                node.refusals.clear()

            nursery.start_soon(form_a_cluster)
            started = trio.current_time()
            assert await client.put("k", b"v") == 2
            assert trio.current_time() - started < 1.5
            assert client._core.cluster_id == cluster
            node.cluster_id = 0xBAD
            with pytest.raises(
                ConnectionFailed, match="it belongs to cluster bad, but this client belongs to cluster c0ffee"
            ):
                await client.get("k")
            node.cluster_id = 0
            with pytest.raises(
                ConnectionFailed, match="it does not belong to a cluster yet, but this client belongs to cluster c0ffee"
            ):
                await client.get("k")

    run(test)


@pytest.mark.slow
def test_a_blocking_client_of_a_node_without_a_cluster_waits_for_it() -> None:
    with listening(FakeNode()) as (listener,), test_blocking.a_client(listener) as client:
        node = listener.node
        cluster, node.cluster_id = node.cluster_id, 0
        node.refusals = [no_leader(ALONE)] * 1000
        with pytest.raises(Unavailable, match="n1 waits for n2, n3"):
            client.put("k", b"v", timeout=0.7)
        node.refusals = [no_leader(ALONE)] * 2
        node.cluster_id = cluster
        assert client.put("k", b"v") == 2
        node.cluster_id = 0
        listener.hang_up()
        with pytest.raises(ConnectionFailed, match="it does not belong to a cluster yet"):
            client.get("k", timeout=0.3)


def test_a_blocking_client_retries_until_its_deadline() -> None:
    """The pauses between tries must not make the client miss a cluster that is back before the deadline."""
    with listening(FakeNode()) as (listener,), test_blocking.a_client(listener, timeout=3.0) as client:
        rotation = client._driver.rotation
        for _ in range(20):
            rotation.failed(rotation.endpoints[0], "refused")
        assert rotation.pause_s() > 0.9
        assert client.put("k", b"v", timeout=0.9) == 2


def test_a_refused_call_reports_the_refusal_even_if_all_nodes_are_down_by_then() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, "n1:1")
        async with a_client(network, timeout=2.0) as client:
            await client.get("k")
            network.nodes["n1:1"].refusals = [no_leader(ALONE)] * 1000

            async def die() -> None:
                await trio.sleep(0.5)
                network.cut("n1:1")

            nursery.start_soon(die)
            with pytest.raises(Unavailable, match="n1 waits for n2, n3"):
                await client.put("k", b"v")

    run(test)


def test_why_a_node_was_not_ready_is_forgotten_once_it_is_gone() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, "n1:1")
        async with a_client(network, timeout=1.0) as client:
            rotation = client._core.rotation
            (endpoint,) = rotation.endpoints
            rotation.not_ready(endpoint, ALONE)
            network.cut("n1:1")
            with pytest.raises(ConnectionFailed):
                await client.get("k")

    run(test)


@pytest.mark.slow
def test_a_blocking_watch_is_created_again_where_there_is_a_leader() -> None:
    node = FakeNode()
    other = FakeNode()
    with listening(node, other) as (one, two), test_blocking.a_client(one, two) as client:
        watch = client.watch("k", timeout=5)
        (session,) = [session for session in (*node.sessions, *other.sessions) if session.watches]
        portal = one if session.node is node else two
        rest = two if portal is one else one
        with portal.lock:
            (watch_id,) = session.watches
            session.watches.clear()
            session.send_notifications([[int(Notification.CANCELED), [watch_id], 0, no_leader().text]])
            portal.node.refusals = [no_leader(ALONE)] * 100
        rest.node.refusals = [no_leader(ALONE)] * 2
        with pytest.raises(TimeoutError):
            watch.next(1.0)
        rest.put(b"k", b"v")
        assert watch.next(5.0).revision == 2
        watch.close()


def test_a_serializable_transaction_carries_the_highest_revision_seen() -> None:
    """S29: like a serializable read, it sends the latest revision that this client has seen."""

    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, "n1:1")
        async with a_client(network) as client:
            revision = await client.put("k", b"v")
            await client.txn(then=[op.get("k", serializable=True), op.get("k")])
            reads = network.nodes["n1:1"].reads
            assert reads[0][13] == revision
            assert len(reads[1]) < 14

    run(test)
