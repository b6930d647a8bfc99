"""Pages, calls in JSON and gRPC on one connection with HTTP/2."""

from __future__ import annotations

import json
from base64 import b64decode

import pytest

from coord.limits import MIB
from coord.node.node import Node
from coord.testing.sim.node import SimClient, SimHost, SimSettings
from coord.transport.http2.server import BANDWIDTH_PING
from tests.node.conftest import play

from .in_memory import GrpcClient

CREATE = b'{"create_request": {"key": "aw=="}}'


def test_pages_json_and_grpc_share_a_connection() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        in_json = client.request("POST", "/v3/watch", CREATE, end=False)
        in_grpc = client.watch(b"k")
        page = client.request("GET", "/health?serializable=true")
        head = client.request("HEAD", "/v3/kv/range")
        await client.run(0.1)
        put = client.request("POST", "/v3/kv/put", b'{"key": "aw==", "value": "dg=="}')
        await client.run(0.1)
        client.send(in_json, b'{"cancel_request": {}}')
        await client.run(0.1)

        answers = client.answers
        assert (answers[page].data, answers[page].is_ended) == (b"node:2379 /health serializable=true", True)
        assert (answers[head].headers[":status"], answers[head].data, answers[head].is_ended) == ("501", b"", True)
        assert json.loads(answers[put].data)["header"]["revision"] == str(node.revision)
        created, changed, canceled = (json.loads(line)["result"] for line in answers[in_json].data.splitlines())
        assert (created["created"], changed["events"][0]["kv"]["value"], canceled["canceled"]) == (True, "dg==", True)
        assert client.messages(in_grpc)[1][7][0][1][4] == b"v"

    play(scenario)


@pytest.mark.slow
def test_a_large_answer_in_json_waits_for_the_windows_of_its_client() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        writer = SimClient(node)
        for number in range(4):
            await writer.put(b"k%d" % number, bytes([number]) * 400_000)
        stream = client.request("POST", "/v3/kv/range", b'{"key": "aw==", "range_end": "bA=="}')
        client.unread.add(stream)
        await client.run(0.2)
        assert not client.answers[stream].is_ended
        client.machine.increment_flow_control_window(2**30, stream)
        await client.run(0.3)
        pairs = json.loads(client.answers[stream].data)["kvs"]
        assert [b64decode(pair["value"]) for pair in pairs] == [bytes([number]) * 400_000 for number in range(4)]
        assert client.answers[stream].is_ended

    play(scenario, SimHost(1, SimSettings(segment_bytes=4 * MIB)))


def test_an_answer_that_is_cut_resets_its_stream() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        writer = SimClient(node)
        for number in range(6):
            await writer.put(b"k%d" % number, bytes(400_000))
        stream = client.request("POST", "/v3/kv/range", b'{"key": "aw==", "range_end": "bA=="}', grpc_timeout="200m")
        client.unread.add(stream)
        await client.run(0.3)
        assert (client.answers[stream].is_ended, client.answers[stream].reset_code) == (False, 2)

    play(scenario, SimHost(1, SimSettings(segment_bytes=4 * MIB)))


def test_a_watch_in_json_ends_with_its_stream_and_with_its_connection() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        first, _ = (client.request("POST", "/v3/watch", CREATE) for _ in range(2))
        await client.run(0.1)
        assert node.watches.watch_count == 2
        client.machine.reset_stream(first, 8)
        await client.run(0.1)
        assert node.watches.watch_count == 1
        client.socket.close()
        await client.run(0.1)
        assert node.watches.watch_count == 0

    play(scenario)


def test_incomplete_bodies_are_counted_and_bounded() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        client.server.message_bytes_max = 5_000
        stream = client.request("POST", "/v3/kv/put", bytes(6_000), end=False)
        await client.run(0.1)
        assert client.socket.incomplete_bytes() == 6_000
        client.send(stream, bytes(6_000))
        await client.run(0.1)
        assert (client.answers[stream].headers[":status"], client.socket.incomplete_bytes()) == ("429", 0)

    play(scenario)


def test_a_late_pong_is_sent_though_nothing_else_is() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        client.machine.ping(BANDWIDTH_PING)
        await client.run(0.1)
        client.socket.each_tick()
        assert not client.socket.buffered_bytes
        client.socket.each_tick()
        assert client.socket.read().endswith(BANDWIDTH_PING)

    play(scenario)
