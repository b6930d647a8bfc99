"""A client knows the progress of its watches even if the watched keys do not change (S30)."""

from __future__ import annotations

import pytest
import trio

from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play


async def write(client: SimClient, count: int) -> int:
    for number in range(count):
        await client.put(b"other", b"%d" % number)
    return client.acknowledged[-1]


def test_all_clients_get_progress_before_a_compaction_is_answered() -> None:
    """A client that has the answer may end the node at once."""

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        others = SimClient(node)
        idle = SimClient(node)
        await client.request(Method.WATCH_CREATE, [b"cfg"])
        last = await write(others, 10)
        received: list[list[int]] = []
        others.answered = lambda reply: received.append(list(client.progress))
        await others.write(Op.COMPACT, [last])
        assert received == [[last]]
        assert client.notifications == []
        assert idle.progress == []

    play(scenario)


def test_progress_does_not_pass_an_unsynced_watcher() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        others = SimClient(node)
        await client.request(Method.WATCH_CREATE, [b"cfg"])
        await client.request(Method.WATCH_CREATE, [b"other"])
        sent_revision = await write(others, 5)
        client.slow = True
        last = await write(others, 5)
        await others.write(Op.COMPACT, [sent_revision])
        assert client.progress == [sent_revision]
        client.slow = False
        await others.write(Op.COMPACT, [last])
        assert client.progress == [sent_revision, last]

    play(scenario)


@pytest.mark.slow
def test_progress_is_sent_periodically_and_when_the_node_stops() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        others = SimClient(node)
        await client.request(Method.WATCH_CREATE, [b"cfg"])
        last = await write(others, 5)
        await trio.sleep(40)
        assert client.progress == [last]
        await trio.sleep(100)
        assert client.progress == [last], "nothing was written since"
        last = await write(others, 5)
        node.watches.cancel_all("etcdserver: server stopped")
        assert client.progress[-1] == last
        assert [notification[0] for notification in client.notifications] == [2]

    play(scenario)
