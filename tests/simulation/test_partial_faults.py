"""The partial faults of the simulated disk and network do what they say."""

from __future__ import annotations

import random

import pytest
import trio

from coord.testing.cluster import open_cluster
from coord.testing.deterministic import run_seeded
from coord.testing.sim.network import SimNetwork
from coord.transport.link import LinkClosed, PingTimeouts

URL = "http://b:1"


def test_a_narrow_link_takes_its_time_and_is_not_silent() -> None:
    async def main() -> None:
        network = SimNetwork(random.Random(0), PingTimeouts(1.0, 3.0))
        port = network.listen("b", URL)
        network.narrow("a", "b", 100)
        near = await network.dial("a", URL, "")
        far = await port.accept()
        near.send_many([bytes(1000), bytes(500)])
        for due in (10, 15):
            await far.recv()
            assert trio.current_time() == pytest.approx(due, abs=0.1)

    run_seeded(0, main)


def test_a_dropped_flow_stays_silent_and_a_new_one_works() -> None:
    async def main() -> None:
        network = SimNetwork(random.Random(0), PingTimeouts(1.0, 3.0))
        port = network.listen("b", URL)
        near = await network.dial("a", URL, "")
        far = await port.accept()
        network.drop_flows("a", "b")
        network.heal()
        near.send(b"old")
        with pytest.raises(LinkClosed, match="silent"):
            await far.recv()
        (await network.dial("a", URL, "")).send(b"new")
        assert await (await port.accept()).recv() == b"new"

    run_seeded(0, main)


def test_a_hung_disk_holds_a_write_until_it_is_repaired() -> None:
    async def main() -> None:
        async with open_cluster(1) as cluster, cluster.client() as client:
            await client.put("k", b"1")
            entries = len(cluster.ledger.entries)
            cluster.hang_disk("n1")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(client.put, "k", b"2")
                await trio.sleep(0.8)
                assert len(cluster.ledger.entries) == entries
                cluster.repair_disk("n1")
            assert len(cluster.ledger.entries) > entries

    run_seeded(0, main)
