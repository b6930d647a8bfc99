"""Large values wait while their client does not read, so that no number of gets overflows a connection."""

from __future__ import annotations

from typing import Any

import trio

from coord.node.node import Node
from coord.node.reads.long_reads import SMALL_RESULT_BYTES
from coord.node.reads.views import ReadView, SlicedSink
from coord.protocol.ops import Method
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play

LARGE = bytes(SMALL_RESULT_BYTES)


def test_gets_of_a_large_value_are_answered_as_their_client_reads_and_small_ones_at_once() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        replies = []
        await client.put(b"large", LARGE)
        await client.put(b"small", b"v")

        def answered(reply: list[Any]) -> None:
            replies.append(reply[2][0][0][5])
            client.slow = True

        client.answered = answered
        for number in range(100, 110):
            node.service.request(client, number, Method.RANGE, 0, [b"large"])
        for count in range(1, 11):
            await trio.sleep(0.1)
            assert replies == [LARGE] * count
            client.slow = False
        client.slow = True
        assert await client.get(b"small") == b"v"

    play(scenario)


def test_a_slow_etcd_client_gets_a_view_for_a_range_and_no_deadline_for_a_get() -> None:
    views: list[ReadView] = []

    class EtcdClient(SimClient, SlicedSink):
        def takes_view(self, request_id: int) -> bool:
            return True

        def reply_from(self, request_id: int, view: ReadView) -> None:
            views.append(view)

    async def scenario(host: SimHost, node: Node) -> None:
        client = EtcdClient(node)
        await client.put(b"k", LARGE)
        assert (await client.request(Method.RANGE, [b"k", b"l"]))[2] == 1
        client.slow = True
        assert (await client.request(Method.RANGE, [b"a", b"b"]))[2] == 0
        node.service.request(client, 100, Method.RANGE, 0, [b"k", b"l"])
        await trio.sleep(0.1)
        assert [view.revision for view in views] == [node.revision]
        replies: list[list[Any]] = []
        client.answered = replies.append
        node.service.request(client, 101, Method.RANGE, 0, [b"k"])
        await trio.sleep(2 * node.options.request_timeout_s)
        assert not replies
        client.slow = False
        await trio.sleep(0.1)
        assert replies[0][2][0][0][5] == LARGE

    play(scenario)
