"""A request that is refused for its size leaves a line with its client, wherever the node notices that size."""

from __future__ import annotations

import gzip

import orjson
import pytest

from coord.explain.explainer import Explainer
from coord.limits import FRAME_BYTES_MAX, MAX_REQUEST_BYTES_DEFAULT, MIB
from coord.node.node import Node
from coord.testing.sim.node import SimHost
from tests.node.conftest import play

from .in_memory import GrpcClient, JsonClient
from .test_gzip import send

PUT = "/etcdserverpb.KV/Put"


async def above_the_limit_of_the_node(node: Node) -> None:
    client = GrpcClient(node)
    await client.run(0.1)
    client.open(PUT, "PutRequest", "größen/a".encode(), bytes(MAX_REQUEST_BYTES_DEFAULT), end=True)
    await client.run(0.1)


async def announced_by_grpc(node: Node) -> None:
    client = GrpcClient(node)
    client.send(client.call(end=False, **{":path": PUT}), b"\0" + (FRAME_BYTES_MAX + 1).to_bytes(4, "big"))
    await client.run(0.1)


async def inflated(node: Node) -> None:
    client = GrpcClient(node)
    send(client, gzip.compress(bytes(FRAME_BYTES_MAX + 1)))
    await client.run(0.1)


async def in_json(node: Node) -> None:
    client = JsonClient(node)
    await client.post("/v3/kv/put", {"value": "x" * 2 * MIB}, end=True)
    await client.run(0.1)


async def in_json_over_http2(node: Node) -> None:
    client = GrpcClient(node)
    client.server.message_bytes_max = 1_000
    client.request("POST", "/v3/kv/put", bytes(2_000))
    await client.run(0.1)


@pytest.mark.parametrize(
    "refused", [above_the_limit_of_the_node, announced_by_grpc, inflated, in_json, in_json_over_http2]
)
def test_refusals_of_one_client_are_one_line_and_one_incident(refused) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        await refused(node)
        await refused(node)
        (line,) = [one for one in node.env.log.recent.lines.values() if b"client.size.exceeded" in one]
        explainer = Explainer()
        explainer.feed(orjson.loads(line))
        (incident,) = explainer.incidents()
        assert "peer: client:1" in incident.summary
        assert ("prefix: größen/" in incident.summary) == (refused is above_the_limit_of_the_node)
        assert "--max-request-bytes" in incident.advice

    play(scenario)
