"""`RangeStream` sends the response of `Range` in chunks: at one revision, and only as fast as its client reads."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from coord.etcd.encoding.protobuf import write
from coord.limits import KIB
from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost
from coord.types import SortOrder, SortTarget
from tests.etcd.in_memory import GrpcClient
from tests.node import test_users
from tests.node.conftest import play
from tests.node.watches.test_large_revisions import fill

STREAM = "/etcdserverpb.KV/RangeStream"
KEYS = [b"k%03d" % number for number in range(300)]
ALL = (b"k", b"l")
SLICE_BYTES = 8 * KIB


@pytest.fixture(autouse=True)
def small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("mvcc.reads.ranges.RANGE_SLICE_BYTES", "etcd.services.large_response.RANGE_SLICE_BYTES"):
        monkeypatch.setattr(f"coord.{name}", SLICE_BYTES)
    monkeypatch.setattr("coord.transport.http2.output.SEND_BUFFER_HIGH_BYTES", SLICE_BYTES)


def ask(client: GrpcClient, *fields: Any) -> int:
    return client.open(STREAM, "RangeRequest", *fields, end=True)


def chunks(client: GrpcClient, stream: int) -> list[Any]:
    return [chunk for (chunk,) in client.messages(stream, "RangeStreamResponse")]


async def stalled(node: Node) -> tuple[SimClient, GrpcClient, int]:
    """Begin a stream whose client has stopped reading."""
    writer = SimClient(node)
    client = GrpcClient(node)
    await fill(writer, KEYS)
    stream = ask(client, *ALL)
    client.unread.add(stream)
    await client.run(0.2)
    assert 0 < sum(len(chunk[1]) for chunk in chunks(client, stream)) < len(KEYS)
    return writer, client, stream


async def read_on(client: GrpcClient, stream: int) -> None:
    client.machine.increment_flow_control_window(2**30, stream)
    await client.run(1)


def test_the_merged_chunks_are_the_response_of_a_range() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        client = GrpcClient(node)
        await fill(writer, KEYS[:150], 40)
        past = node.revision
        await writer.write(Op.DELETE_RANGE, [b"k010", b"k020"])
        await writer.put(b"k005", b"")
        for fields in (
            ALL,
            (b"k005",),
            (b"none",),
            (b"l", b"k"),
            (*ALL, 10),
            (*ALL, 11),
            (*ALL, 140),
            (*ALL, -1, past),
            (*ALL, 0, 0, SortOrder.ASCEND, SortTarget.KEY, True),
            (*ALL, 0, 0, SortOrder.NONE, SortTarget.MOD),
            (*ALL, 120, past, 0, 0, False, True),
            (*ALL, 5, 0, 0, 0, False, False, True),
        ):
            stream = ask(client, *fields)
            unary = client.open("/etcdserverpb.KV/Range", "RangeRequest", *fields)
            await client.run(0.06)
            *first, last = found = chunks(client, stream)
            merged = [last[0], [pair for chunk in found for pair in chunk[1]], *last[2:]]
            assert [merged] == client.messages(unary, "RangeResponse"), fields
            assert all(chunk[1] and chunk == [None, chunk[1], False, 0] for chunk in first)
            assert bool(first) == (len(merged[1]) > 10)
            assert client.answers[stream].status == ("0", "")
        assert not node.reader.views.open_views

    play(scenario)


def test_wrong_requests_get_the_errors_of_etcd() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        client = GrpcClient(node)
        await fill(writer, KEYS[:3])
        await writer.write(Op.COMPACT, [3])
        expected = {
            ask(client): ("3", "etcdserver: key is not provided"),
            ask(client, *ALL, 0, 0, 3): ("3", "etcdserver: invalid sort option"),
            ask(client, *ALL, 0, 2): ("11", "etcdserver: mvcc: required revision has been compacted"),
            ask(client, *ALL, 0, 99): ("11", "etcdserver: mvcc: required revision is a future revision"),
            ask(client, *ALL, 0, 0, SortOrder.DESCEND): ("12", "RangeStream does not support custom sort orders"),
            ask(client, *ALL, *[0] * 7, 1): ("12", "RangeStream does not support revision filters"),
        }
        empty = client.call(**{":path": STREAM}, end=True)
        await client.run(0.1)
        assert {stream: client.answers[stream].status for stream in expected} == expected
        assert client.answers[empty].status[0] == "13"

    play(scenario)


def test_a_slow_client_costs_little_memory_and_sees_no_later_write() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer, client, stream = await stalled(node)
        revision = node.revision
        assert client.server.buffered_bytes < 4 * SLICE_BYTES
        await writer.write(Op.DELETE_RANGE, [b"k200", b"k250"])
        await writer.put(b"k299", b"later")
        await writer.put(b"k300", b"later")
        await read_on(client, stream)
        found = chunks(client, stream)
        assert [(pair[0], pair[4]) for chunk in found for pair in chunk[1]] == [(key, key * 250) for key in KEYS]
        assert (found[-1][0][2], found[-1][3]) == (revision, len(KEYS))

    play(scenario)


def test_a_compaction_does_not_wait_for_a_stream_and_ends_it() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer, client, stream = await stalled(node)
        await writer.put(b"x", b"later")
        with trio.fail_after(5):
            await writer.write(Op.COMPACT, [node.revision, True])
        await read_on(client, stream)
        assert client.answers[stream].status == ("11", "etcdserver: mvcc: required revision has been compacted")
        assert all(header is None for header, *_ in chunks(client, stream))

    play(scenario)


def test_a_cancelled_stream_leaves_nothing_behind() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        _, client, stream = await stalled(node)
        assert node.reader.views.open_views
        client.machine.reset_stream(stream)
        client.machine.reset_stream(ask(client, *ALL))
        await client.run(0.1)
        assert not node.reader.views.open_views
        assert not client.connection.requester.open
        assert not client.server.buffered_bytes

    play(scenario)


def test_a_stream_that_is_cancelled_while_it_waits_is_not_read() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        node.reader.is_paused = True
        stream = ask(client, *ALL)
        await client.run(0.1)
        assert client.connection.requester.open
        client.machine.reset_stream(stream)
        await client.run(0.1)
        node.reader.is_paused = False
        served = node.reader.ranges_served
        node.reader.wake()
        await client.run(0.1)
        assert not client.connection.requester.open
        assert node.reader.ranges_served == served

    play(scenario)


def test_a_short_list_does_not_wait_for_slow_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.etcd.services.large_response.LARGE_ANSWERS_MAX", 1)

    async def scenario(host: SimHost, node: Node) -> None:
        await stalled(node)
        client = GrpcClient(node)
        keys_only = (*ALL, 0, 0, 0, 0, False, True)
        long = ask(client, *ALL)
        short = [ask(client, *keys_only), client.open("/etcdserverpb.KV/Range", "RangeRequest", *keys_only)]
        await client.run(0.2)
        assert [client.answers[stream].status for stream in short] == [("0", "")] * 2
        assert not chunks(client, long)

    play(scenario)


@pytest.mark.slow
def test_a_stream_needs_the_permission_for_its_whole_range() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        await test_users.secure(SimClient(node))
        token = await SimClient(node).request(Method.AUTHENTICATE, ["ann", "secret"])
        client = GrpcClient(node)
        streams = [
            client.call(write("RangeRequest", [b"app/", end]), end=True, **{":path": STREAM, **login})
            for end, login in ((b"app0", {"token": token}), (b"b", {"token": token}), (b"app0", {}))
        ]
        await client.run(0.1)
        assert [client.answers[stream].status for stream in streams] == [
            ("0", ""),
            ("7", "etcdserver: permission denied"),
            ("3", "etcdserver: user name is empty"),
        ]

    play(scenario, test_users.host())
