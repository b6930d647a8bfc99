"""Reads that wait are bounded by their memory, not only by their count."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from coord.errors import ApiError
from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.protocol.ranges import RangeRequest
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play

BUDGET_BYTES = 100_000
LONG = b"k" * 30_000
COMPARES = [[0, 0, b"k", 0]] * 128
"""Under 1 KiB on the wire, and about 28 KB when decoded."""


@pytest.fixture(autouse=True)
def small_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.core.request.READS_PENDING_BYTES_MAX", BUDGET_BYTES)


@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        (Method.RANGE, [LONG]),
        (Method.RANGE, [b"a", LONG, 0, 0, 0, 0, True]),
        (Method.TXN, [COMPARES, [[int(Op.RANGE), [b"k"]]], []]),
        (Method.WATCH_CREATE, [LONG]),
    ],
    ids=["get", "serializable range", "transaction", "watch"],
)
def test_large_reads_are_refused_while_too_many_wait(method: int, arguments: list[Any]) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        flooder = SimClient(node)
        other = SimClient(node)
        replies = []
        lease, _ = await other.write(Op.LEASE_GRANT, [60])
        flooder.answered = replies.append
        for _ in range(3):
            replies.clear()
            node.reader.pause()
            for number in range(10):
                node.service.request(flooder, number, method, 0, arguments)
                await trio.sleep(0.03)
            assert [reply[0] for reply in replies] == list(range(4, 10))
            assert {ApiError.from_wire(reply[3]).text for reply in replies} == {"etcdserver: too many requests"}
            node.service.request(flooder, 10, Method.RANGE, 0, [b"small"])
            node.service.request(flooder, 11, Method.LEASE_KEEP_ALIVE, 0, [[lease] * 100])
            node.reader.resume()
            await trio.sleep(0.1)
            assert sorted(reply[0] for reply in replies if len(reply) == 3) == [0, 1, 2, 3, 10, 11]

    play(scenario)


def test_the_request_of_a_large_response_counts_until_that_is_sent() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        view = node.reader.views.open(node.revision, [RangeRequest(b"k")], None, BUDGET_BYTES)
        for _ in range(4):
            await client.get(LONG)
        with pytest.raises(ApiError, match="too many requests"):
            await client.get(LONG)
        view.close()
        await trio.sleep(0.1)
        assert await client.get(LONG) is None

    play(scenario)
