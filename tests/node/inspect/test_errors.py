"""A bug in a question ends only that request. An error of log or store ends the node (law 7)."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock, patch

import pytest
import trio

from coord.errors import ApiError, Code, DamageError, DiskError
from coord.protocol.ops import Method
from coord.testing.cluster import Cluster
from coord.testing.sim.node import SimClient
from tests.node.peers.test_fan_out import play

IN_HANDLERS = [(Method.CONNECTIONS, [], "coord.node.inspect.connections._parse")]
IN_TURNS = [
    (Method.USER_LIST, [], "coord.node.dispatch._read_auth"),
    (Method.HISTORY, [b"k"], "coord.mvcc.revisions.past._positions"),
    (Method.DISK_USAGE, [], "coord.node.inspect.space.sum_usage"),
    (Method.LOCKS, [], "coord.node.locks.lists._Listed"),
    (Method.INCIDENTS, [], "coord.node.inspect.incidents.Explainer"),
    (Method.INCIDENTS, [], "coord.node.inspect.incidents._Events.add"),
    (Method.OVERVIEW, [], "coord.node.inspect.overview.judge"),
    (Method.CONNECTIONS, [], "coord.node.inspect.connections.sort_connections"),
]


@pytest.mark.parametrize(("method", "arguments", "broken"), IN_HANDLERS + IN_TURNS)
def test_a_bug_in_a_question_ends_only_that_request(method: Method, arguments: list[Any], broken: str) -> None:
    async def scenario(cluster: Cluster) -> None:
        node = cluster.node("n1")
        client = SimClient(node)
        await client.put(b"k", b"1")
        for _ in range(2):
            with patch(broken, Mock(side_effect=RuntimeError("planted"))), pytest.raises(ApiError) as caught:
                await client.request(method, arguments)
            assert caught.value.code is Code.INTERNAL
            await trio.sleep(1)
        lines = node.env.log.recent.lines.values()
        assert any(b"client.request.failed" in line and b"planted" in line for line in lines)
        await client.put(b"k", b"2")
        await client.request(method, arguments)
        assert node.reader.is_idle
        assert not node.reader.views.open_views

    play(scenario, size=1)


@pytest.mark.parametrize(
    ("method", "arguments", "broken", "error"),
    [
        *((*row, DamageError) for row in IN_TURNS),
        (*IN_TURNS[2], DiskError),
        (Method.RANGE, [b"k"], "coord.node.dispatch.encode_range", RuntimeError),
    ],
)
def test_other_errors_end_the_node(method: Method, arguments: list[Any], broken: str, error: type[Exception]) -> None:
    async def scenario(cluster: Cluster) -> None:
        node = cluster.node("n1")
        with patch(broken, Mock(side_effect=error("planted"))):
            node.service.request(SimClient(node), 1, method, 0, arguments)
            await trio.sleep(1)

    with pytest.RaisesGroup(pytest.RaisesExc(error, match="planted"), flatten_subgroups=True, allow_unwrapped=True):
        play(scenario, size=1)
