"""Live views of a service: they follow the cluster, and keep the last known instances during an outage."""

from __future__ import annotations

from typing import Any

import pytest
import trio

import coord
from coord.client.recipes.cache.contents import RELIST_PAUSE_S, CacheState
from coord.client.recipes.discovery import Discovery
from coord.client.recipes.registration.instances import instance_key
from coord.client.responses import Batch, Header, RangeResponse
from coord.errors import ClientClosed, ConnectionFailed, FailedPrecondition, NoInstance
from coord.protocol.services import encode_document
from coord.types import Event, EventType, KeyValue, LeaseId, Revision
from tests.client.fake_node import FakeNode
from tests.client.trio_fakes import Network, a_client, a_network, run, run_until_idle

ONE = "n1:1"
TWO = "n2:2"


def one_state(nursery: trio.Nursery) -> tuple[Network, FakeNode]:
    """Two endpoints of nodes that share their keys."""
    network = a_network(nursery, ONE, TWO)
    network.nodes[TWO] = network.nodes[ONE]
    return network, network.nodes[ONE]


def register(node: FakeNode, lease: int, address: str, service: str = "api") -> None:
    node.leases[lease] = 10
    node.put(instance_key(service, lease), encode_document(address, None), lease)


def deregister(node: FakeNode, lease: int) -> None:
    node.delete(instance_key("api", lease))


def watching(network: Network) -> int:
    nodes = {id(node): node for node in network.nodes.values()}
    return sum(len(session.watches) for node in nodes.values() for session in node.sessions)


def watch_endpoint(network: Network, node: FakeNode) -> str:
    """Return the endpoint that carries the client's watch."""
    session = next(session for session in node.sessions if session.watches)
    return next(name for name, wire in network.wires if wire.server.send == session.send)


def addresses(api: Discovery) -> list[str]:
    return [instance.address for instance in api]


def test_a_view_follows_added_and_removed_instances() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        node = network.nodes[ONE]
        register(node, 7, "a:1")
        register(node, 8, "other:1", "api2")
        register(node, 9, "inner:1", "api/v2")
        async with a_client(network) as client:
            async with client.discover("api") as api:
                assert (addresses(api), len(api), api.version, api.is_stale) == (["a:1"], 1, 1, False)
                assert api.service == "api"
                with trio.fail_after(1):
                    register(node, 10, "b:1")
                    assert await api.changed() == api.instances
                    assert addresses(api) == ["a:1", "b:1"]
                    known = api.version
                    deregister(node, 7)
                    await run_until_idle()
                    # The change came before this call, which still returns at once.
                    await api.changed(known)
                    assert addresses(api) == ["b:1"]
                    deregister(node, 10)
                    await api.changed(api.version)
                with pytest.raises(NoInstance, match="is registered"):
                    api.pick()
                assert not api
                # A put that does not change the view wakes no waiter.
                with trio.move_on_after(5) as scope:
                    node.put(b"api/instance/foreign", b"x")
                    register(node, 11, "inner:2", "api/v2")
                    await api.changed()
                assert scope.cancelled_caught
            await run_until_idle()
            assert watching(network) == 0

    run(test)


def test_a_task_may_wait_for_a_view_that_is_entered_later() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        register(network.nodes[ONE], 7, "a:1")
        async with a_client(network) as client, trio.open_nursery() as waiters:
            api = client.discover("api")
            waiters.start_soon(api.changed)
            async with api:
                with trio.fail_after(1):
                    assert len(await api.changed(0)) == 1

    run(test)


def test_nothing_is_missed_between_the_read_and_the_watch(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        async with a_client(network) as client:

            def watch_late(*arguments: Any) -> coord.Watch:
                register(network.nodes[ONE], 7, "a:1")
                return coord.Watch(*arguments)

            monkeypatch.setattr("coord.client.recipes.cache.range_cache.Watch", watch_late)
            async with client.discover("api") as api:
                with trio.fail_after(1):
                    assert len(await api.changed(0)) == 1

    run(test)


def test_the_cache_ignores_older_reads_and_events() -> None:
    def pair(key: bytes, revision: int) -> KeyValue:
        return KeyValue(key, Revision(revision), Revision(revision), 1, LeaseId(0), b"")

    def response(revision: int, *kvs: KeyValue) -> RangeResponse:
        return RangeResponse(Header(1, 1, Revision(revision), 1), list(kvs), False, len(kvs))

    state = CacheState()
    state.replace(response(9, pair(b"a", 3), pair(b"b", 8)))
    state.apply([Batch(Revision(8), [Event(EventType.DELETE, pair(b"b", 8))])])
    state.apply([Batch(Revision(9), [Event(EventType.PUT, pair(b"c", 9))])])
    state.replace(response(8))
    assert (list(state.kvs), state.revision) == ([b"a", b"b"], 9)
    state.apply(
        [Batch(Revision(10), [Event(EventType.DELETE, pair(b"b", 10)), Event(EventType.DELETE, pair(b"x", 10))])]
    )
    state.apply([Batch(Revision(12), [])])
    assert (list(state.kvs), state.revision) == ([b"a"], 12)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_view_survives_a_broken_connection_and_compaction(is_compacted: bool) -> None:
    async def test(nursery: trio.Nursery) -> None:
        network, node = one_state(nursery)
        register(node, 7, "a:1")
        register(node, 8, "b:1")
        async with a_client(network) as client, client.discover("api") as api:
            await run_until_idle()
            network.down.update(network.nodes)
            for name in (ONE, TWO):
                network.cut(name)
            deregister(node, 7)
            register(node, 9, "c:1")
            deregister(node, 9)
            register(node, 10, "d:1")
            if is_compacted:
                # The watch cannot resume after a compaction, so the view reads all instances again.
                node.compact_revision = node.revision
            await trio.sleep(5)
            assert addresses(api) == ["a:1", "b:1"]
            network.down.clear()
            with trio.fail_after(10):
                while addresses(api) != ["b:1", "d:1"]:
                    await api.changed()
            register(node, 11, "e:1")
            with trio.fail_after(10):
                await api.changed(api.version)
                assert addresses(api) == ["b:1", "d:1", "e:1"]
            await run_until_idle()
            assert not api.is_stale
            assert watching(network) == 1

    run(test)


@pytest.mark.slow
def test_an_outage_only_makes_the_view_stale() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network, node = one_state(nursery)
        register(node, 7, "a:1")
        async with a_client(network, clock=trio.current_time) as client, client.discover("api") as api:
            await run_until_idle()
            for name in (ONE, TWO):
                network.cut(name)
            began = trio.current_time()
            await run_until_idle()
            assert api.is_stale
            assert api.stale_since == began
            for _ in range(100):
                await trio.sleep(10)
                assert api.pick().address == "a:1"
            assert api.stale_since == began
            network.down.clear()
            await trio.sleep(20)
            assert (api.is_stale, api.stale_since) == (False, None)
            # A node without a leader cancels the watch. It resumes on another node, or on this one a moment later.
            session = next(session for session in node.sessions if session.watches)
            ids = list(session.watches)
            session.watches.clear()
            session.send_notifications([[2, ids, 0, "etcdserver: no leader"]])
            await run_until_idle()
            assert api.is_stale
            register(node, 8, "b:1")
            with trio.fail_after(5):
                await api.changed(api.version)
            assert not api.is_stale

    run(test)


def test_a_view_is_stale_while_the_relist_fails() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        node = network.nodes[ONE]
        register(node, 7, "a:1")
        async with a_client(network) as client, client.discover("api") as api:
            await run_until_idle()
            session = next(session for session in node.sessions if session.watches)
            (watch_id,) = session.watches
            session.watches.clear()
            node.refusals = [FailedPrecondition("not now")] * 3
            register(node, 8, "b:1")
            session.send_notifications([[2, [watch_id], node.revision, "compacted"]])
            await run_until_idle()
            assert api.is_stale
            assert addresses(api) == ["a:1"]
            started = trio.current_time()
            await api.changed(api.version)
            assert trio.current_time() - started == pytest.approx(3 * RELIST_PAUSE_S)
            assert addresses(api) == ["a:1", "b:1"]
            assert not api.is_stale
            assert not node.refusals

    run(test)


def test_entering_raises_what_reading_raises_and_leaves_nothing() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        node = network.nodes[ONE]
        async with a_client(network) as client:
            with pytest.raises(ValueError, match="is not a valid service name"):
                client.discover("")
            node.refusals = [FailedPrecondition("not now")]
            with pytest.raises(FailedPrecondition):
                await client.discover("api").__aenter__()
            network.cut(ONE)
            with pytest.raises(ConnectionFailed, match=r"within 0\.5 s"):
                await client.discover("api", timeout=0.5).__aenter__()
            network.down.clear()
            await trio.sleep(5)
            assert watching(network) == 0

    run(test)


def test_an_exception_of_the_block_propagates_unchanged() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        async with a_client(network) as client:
            with pytest.raises(ZeroDivisionError):
                async with client.discover("api"):
                    raise ZeroDivisionError
            with trio.move_on_after(3) as scope:
                async with client.discover("api") as api:
                    await trio.sleep_forever()
            assert scope.cancelled_caught
            await run_until_idle()
            assert watching(network) == 0
            assert api.is_stale, "nobody tells it of changes any more"
            with pytest.raises(ClientClosed):
                await api.changed()

    run(test)


def test_waiters_get_an_error_when_the_view_is_left() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)

        async def wait(api: Discovery) -> None:
            with pytest.raises(ClientClosed):
                await api.changed()

        async with a_client(network) as client, trio.open_nursery() as waiters, client.discover("api") as api:
            waiters.start_soon(wait, api)
            waiters.start_soon(wait, api)
            await run_until_idle()

    run(test)


def test_a_view_of_a_closed_client_is_stale() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        register(network.nodes[ONE], 7, "a:1")
        async with a_client(network) as client, client.discover("api") as api:
            client._driver.close()
            await run_until_idle()
            assert api.is_stale
            assert api.pick().address == "a:1"

    run(test)
