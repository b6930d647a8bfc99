"""Serializable reads on a follower cost the leader nothing: no frame, no ReadIndex, no turn of its loop."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable

import pytest
import trio
from attrs import frozen

from coord.node.node import Node
from coord.node.peer_handler import NodePeerHandler
from coord.protocol.ops import Method
from coord.protocol.peer.frames import PeerMessage
from coord.protocol.peer.messages import HeartbeatReply, ReadIndexRequest, SpaceReport
from coord.testing.sim.node import SimClient
from tests.node.cluster_rig import ClusterRig, play_on_cluster

STEPS = 1_000
STEP_S = 0.01
READS_A_STEP = 10
IDLE = {HeartbeatReply, SpaceReport, ReadIndexRequest}
"""What members send to a leader while nobody asks them for anything."""
SLACK = 6
"""How many of a follower's hundred heartbeats may fall into the neighbouring window."""

Ask = Callable[[SimClient], Awaitable[object]]


@frozen
class Cost:
    """What a leader had to do in a period of time."""

    heard: Counter[type]
    """Messages from the other members."""
    frames_bytes: int
    passes: int
    ranges: int


async def nothing(_: SimClient) -> None: ...


async def local(client: SimClient) -> None:
    records, _, _ = await client.request(Method.RANGE, [b"k", b"", 0, 0, 0, 0, True])
    assert records[0][5] == b"v"


async def linearizable(client: SimClient) -> None:
    assert await client.get(b"k") == b"v"


async def cost_of(ask: Ask, each: int, client: SimClient, leader: Node, heard: Counter[type]) -> Cost:
    def sent() -> int:
        return sum(sent for sent, _ in leader.peers.traffic().values())

    before = sent()
    passes = leader.loop.passes
    ranges = leader.reader.ranges_served
    heard.clear()
    for _ in range(STEPS):
        async with trio.open_nursery() as nursery:
            for _ in range(each):
                nursery.start_soon(ask, client)
        await trio.sleep(STEP_S)
    return Cost(Counter(heard), sent() - before, leader.loop.passes - passes, leader.reader.ranges_served - ranges)


@pytest.mark.slow
def test_a_leader_does_not_notice_serializable_reads_on_a_follower(monkeypatch: pytest.MonkeyPatch) -> None:
    heard: Counter[type] = Counter()
    leaders: list[Node] = []
    received = NodePeerHandler.received

    def count(self: NodePeerHandler, sender: int, messages: list[PeerMessage]) -> None:
        if self.node in leaders:
            heard.update(map(type, messages))
        received(self, sender, messages)

    monkeypatch.setattr(NodePeerHandler, "received", count)

    async def scenario(cluster: ClusterRig) -> None:
        name = await cluster.leader()
        leaders.append(leader := cluster.nodes[name])
        await cluster.joined()
        follower = cluster.followers()[0]
        await cluster.client(name).put(b"k", b"v")
        await cluster.agree()
        client = cluster.client(follower)
        quiet = await cost_of(nothing, 0, client, leader, heard)
        reading = await cost_of(local, READS_A_STEP, client, leader, heard)
        asked = await cost_of(linearizable, 1, client, leader, heard)
        assert cluster.nodes[follower].reader.ranges_served >= READS_A_STEP * STEPS
        assert set(reading.heard) <= IDLE
        # S41: each of two followers asks for a round once a second, whether it is read from or not.
        assert max(quiet.heard[ReadIndexRequest], reading.heard[ReadIndexRequest]) <= 2 * STEPS * STEP_S
        assert reading.ranges == 0
        assert reading.heard.total() == pytest.approx(quiet.heard.total(), abs=SLACK)
        assert reading.passes == pytest.approx(quiet.passes, abs=SLACK)
        assert reading.frames_bytes == pytest.approx(quiet.frames_bytes, rel=SLACK / 100)
        # Check that the counters work: linearizable reads do ask the leader.
        assert asked.heard[ReadIndexRequest] > quiet.heard[ReadIndexRequest] + SLACK
        assert asked.passes > quiet.passes + SLACK

    play_on_cluster(scenario)
