"""Frames that wait for apply take little more memory than their bytes (S39)."""

from __future__ import annotations

import pytest
import trio

from coord.node.node import Node
from coord.protocol.ops import Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play
from tests.node.test_users import audited


def test_only_the_first_frames_of_a_long_queue_stay_decoded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.writes.forwarder.DECODED_BYTES_MAX", 2_500)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        replies = []
        client.answered = replies.append
        node.applier.is_held = True
        async with trio.open_nursery() as nursery:
            for number in range(10):
                nursery.start_soon(client.put, b"%d" % number, bytes(1_000), 0, True)
            await trio.sleep(0.1)
            for _ in range(2):
                nursery.start_soon(client.write, Op.REGISTER, [])
            await trio.sleep(0.1)
            decoded = [waiter.frame.decoded is not None for waiter in node.forwarder.pending()]
            assert decoded == [True] * 3 + [False] * 7 + [True] * 2
            node.applier.is_held = False
            node.loop.wake()
        assert [reply[1] for reply in replies[:10]] == list(range(2, 12))
        assert await client.get(b"9") == bytes(1_000)
        assert len(host.log.of("client.change.made")) == 10

    play(scenario, audited())
