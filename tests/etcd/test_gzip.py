"""Messages in gzip are inflated, but never beyond the limit of a message."""

from __future__ import annotations

import gzip
import random
import tracemalloc

import pytest

from coord.etcd.encoding.protobuf import write
from coord.limits import FRAME_BYTES_MAX, MIB
from coord.node.node import Node
from coord.testing.sim.node import SimHost, SimSettings
from coord.transport.http2.stream import inflate
from tests.node.conftest import play
from tests.transport.http2.helpers import prefixed

from .in_memory import WATCH, GrpcClient


def send(client: GrpcClient, data: bytes, path: str = "/etcdserverpb.KV/Put") -> int:
    stream = client.call(end=False, grpc_encoding="gzip", **{":path": path})
    client.send(stream, b"\1" + prefixed(data)[1:], end=path != WATCH)
    return stream


@pytest.mark.parametrize("size", [10, 20_000, 300_000])
def test_a_compressed_put_is_written(size: int) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        value = random.Random(1).randbytes(size // 10) * 10
        put = send(client, gzip.compress(write("PutRequest", [b"k", value])))
        await client.run(0.2)
        get = client.call(write("RangeRequest", [b"k"]), grpc_encoding="gzip", **{":path": "/etcdserverpb.KV/Range"})
        await client.run(0.2)
        assert client.answers[put].status == ("0", "")
        assert client.messages(get, "RangeResponse")[0][1][0][4] == value

    play(scenario, SimHost(1, SimSettings(segment_bytes=4 * MIB)))


def test_a_stream_takes_compressed_messages() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        stream = send(client, gzip.compress(write("WatchRequest", [[b"k"]])), WATCH)
        await client.run(0.2)
        assert client.messages(stream)[0][2] is True

    play(scenario)


PUT = gzip.compress(write("PutRequest", [b"k", b"v"]))
WRONG = {
    "bomb": (gzip.compress(bytes(FRAME_BYTES_MAX + 1)), "8", "after decompression larger than max"),
    "no gzip": (b"plain text", "13", "failed to read decompressed data"),
    "cut": (PUT[:-4], "13", "unexpected EOF"),
    "wrong checksum": (PUT[:-8] + bytes(8), "13", "failed to read decompressed data"),
    "more behind it": (PUT + PUT, "13", "extra data after the end"),
}


@pytest.mark.parametrize(("data", "status", "text"), WRONG.values(), ids=WRONG)
def test_wrong_gzip_ends_its_call_alone(data: bytes, status: str, text: str) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        revision = node.revision
        wrong = send(client, data)
        right = send(client, PUT)
        await client.run(0.2)
        assert (client.answers[wrong].status[0], client.answers[right].status[0]) == (status, "0")
        assert text in client.answers[wrong].status[1]
        assert node.revision == revision + 1

    play(scenario)


def test_a_bomb_is_not_inflated_beyond_the_limit() -> None:
    bomb = gzip.compress(bytes(8 * MIB))
    tracemalloc.start()
    try:
        list(inflate(bomb, 1_000))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < MIB
