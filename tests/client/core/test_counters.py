"""What a client counts: each number grows by what its name says, and by nothing else."""

from __future__ import annotations

import pytest
import trio

from coord.client.core.counters import Counters
from coord.errors import no_leader
from coord.protocol.ops import Notification
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Client, Network, a_client, a_network, run, run_until_idle

NAMES = ("n1:1", "n2:2")


def grown(counters: Counters, before: dict[str, int]) -> dict[str, int]:
    return {name: number - before[name] for name, number in counters if number != before[name]}


def test_calls_and_failures_are_counted() -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with a_client(a_network(nursery, ONE)) as client:
            assert dict(client.counters) == {**dict(Counters()), "connections": 1}
            await client.put("k", b"v")
            await client.get("k")
            await client.put_many({"a": b"1", "b": b"2"})
            assert grown(client.counters, dict(Counters())) == {"connections": 1, "calls": 4}

    run(test)


def test_a_failover_is_counted() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, *NAMES)
        async with a_client(network) as client, client.watch("k"):
            await run_until_idle()
            before = dict(client.counters)
            active = network.dialed[0]
            network.nodes[active].is_silent = True
            nursery.start_soon(client.get, "k")
            await run_until_idle()
            network.cut(active)
            await run_until_idle()
            expected = {"calls": 1, "retries": 1, "connections_lost": 1, "watches_resumed": 1}
            assert grown(client.counters, before) == expected

    run(test)


def test_retries_and_resumed_watches_without_a_leader_are_counted() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        async with a_client(network) as client, client.watch("k"):
            before = dict(client.counters)
            network.nodes[ONE].refusals = [no_leader()] * 2
            await client.get("k")
            assert grown(client.counters, before) == {"calls": 1, "retries": 2}
            (session,) = network.nodes[ONE].sessions
            (watch_id,) = session.watches
            session.send_notifications([[int(Notification.CANCELED), [watch_id], 0, no_leader().text]])
            await run_until_idle()
            assert client.counters.watches_resumed == 1

    run(test)


def test_closing_a_client_counts_no_lost_connection() -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with a_client(a_network(nursery, ONE)) as client:
            pass
        assert client.counters.connections_lost == 0

    run(test)


def test_calls_that_time_out_are_counted() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        async with a_client(network) as client:
            network.nodes[ONE].is_silent = True
            before = dict(client.counters)
            with pytest.raises(Exception, match="no answer within"):
                await client.get("k", timeout=1)
            assert grown(client.counters, before) == {"calls": 1, "failures": 1}

    run(test)


def test_endangered_and_lost_sessions_are_counted() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        client = opened[0]
        async with client.session(ttl=9):
            assert (client.counters.sessions_in_danger, client.counters.sessions_lost) == (0, 0)
            network.cut(ONE)
            await trio.sleep(10)
            assert client.counters.sessions_in_danger > 0
            assert client.counters.sessions_lost == 1

    run_scenario(scenario)
