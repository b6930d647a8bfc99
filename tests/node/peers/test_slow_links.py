"""Members work over long round trips and narrow links (S45)."""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest
import trio

from coord.limits import KIB, MIB
from coord.mvcc.auth.store import ANONYMOUS
from coord.node.peers.fan_out import Answer
from coord.protocol.ops import Method
from coord.testing.sim.network import Endpoint
from coord.transport.link import Link
from tests.node.cluster_rig import NAMES, ClusterRig, play_on_cluster, until

BYTES_PER_S = 250_000


def narrow(cluster: ClusterRig) -> None:
    for pair in permutations(NAMES, 2):
        cluster.network.narrow(*pair, BYTES_PER_S)


@pytest.mark.slow
@pytest.mark.parametrize("auto_rejoin", [False, True])
def test_a_cluster_begins_and_fails_over_at_a_round_trip_of_a_second(
    monkeypatch: pytest.MonkeyPatch, auto_rejoin: bool
) -> None:
    dial = Endpoint.dial

    async def dial_with_handshakes(endpoint: Endpoint, url: str) -> Link:
        await trio.sleep(3)
        return await dial(endpoint, url)

    async def scenario(cluster: ClusterRig) -> None:
        for pair in permutations(NAMES, 2):
            cluster.network.slow(*pair, 0.5)
        await cluster.start(*NAMES)
        await cluster.joined(90)
        first = await cluster.leader()
        await cluster.kill(first)
        await cluster.start(first)
        await cluster.leader(within_s=60)
        await trio.sleep(20)
        await cluster.client(first).put(b"key", b"value")
        assert await cluster.client(first).get(b"key") == b"value"
        answers: list[Answer] = []
        cluster.nodes[first].fan_out.ask(ANONYMOUS, Method.EVENTS, [0, 0], answers.extend)
        await until(lambda: bool(answers))
        assert [answer.problem for answer in answers] == ["", "", ""]

    monkeypatch.setattr(Endpoint, "dial", dial_with_handshakes)
    play_on_cluster(scenario, start=(), auto_rejoin=auto_rejoin, options={"heartbeat_s": 1.0, "election_s": 10.0})


@pytest.mark.slow
def test_a_large_entry_on_narrow_links_costs_no_leader() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await trio.sleep(1)
        follower, other = cluster.followers()
        await cluster.kill(other)
        narrow(cluster)
        logs = [host.log for host in cluster.hosts.values()]
        before = [len(log.of("raft.leader.lost")) for log in logs]
        await cluster.client(follower).put(b"key", bytes(MIB))
        assert [len(log.of("raft.leader.lost")) for log in logs] == before

    play_on_cluster(scenario, options={"request_timeout_s": 15.0}, segment_bytes=4 * MIB)


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"catch_up_entries": 2}], ids=["log", "snapshot"])
def test_a_member_catches_up_over_a_narrow_link_while_writes_go_on(options: dict[str, Any]) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        late = cluster.followers()[0]
        client = cluster.client(leader)
        await cluster.kill(late)
        for number in range(10):
            await client.put(b"%d" % number, bytes(300 * KIB))
            await trio.sleep(0.3)
        narrow(cluster)
        await cluster.start(late)
        for _ in range(80):
            await client.put(b"key", bytes(10 * KIB))
            await trio.sleep(0.2)
        await cluster.agree(1)
        assert len(cluster.hosts[leader].log.of("snapshot.transfer.started")) == len(options)

    play_on_cluster(scenario, options=options, segment_bytes=4 * MIB)
