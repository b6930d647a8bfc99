"""Large responses reach etcd's clients whole, at one revision, however slowly they read (S7)."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from typing import Any

import grpc
import pytest
import trio

from coord.codec import encode
from coord.etcd.encoding.base import Encoding
from coord.etcd.encoding.chunked import ChunkedEncoder, values_of_reply, values_of_view
from coord.etcd.encoding.json import JsonEncoding
from coord.etcd.encoding.pairs import UnreadPairs, write_pairs
from coord.etcd.encoding.protobuf import ProtobufEncoding, read, write
from coord.etcd.services.unary import UNARY_CALLS
from coord.limits import MIB, REPLY_BYTES_MAX
from coord.mvcc.auth.store import Login
from coord.mvcc.slicing import run
from coord.node.node import Node
from coord.node.reads.shares import SHORT_READ_S, Shares
from coord.node.reads.views import Views
from coord.protocol.ops import Op
from coord.protocol.ranges import RangeRequest
from coord.testing.sim.node import SimClient, SimHost
from tests.etcd.conftest import Ask
from tests.etcd.in_memory import GrpcClient
from tests.etcd.test_json import Http, b64
from tests.integration.cluster import NodeProcess
from tests.mvcc.rig import Rig
from tests.node.conftest import play
from tests.node.fake_context import shares_of
from tests.node.watches.test_large_revisions import fill
from tests.server.fake_node import FakeNode

PAIRS = [[b"k%d" % number, 2, 3, 1, 0, b"v" * (number % 200)] for number in range(1200)]
INNER = [False, [[Op.RANGE, 9, [[], False, 0]], [Op.DELETE_RANGE, 9, [0, []]], [Op.TXN, 0, [False, []]]]]
OPERATIONS = [
    [Op.RANGE, 8, [PAIRS, True, 5000]],
    [Op.PUT, 9, None],
    [Op.PUT, 9, PAIRS[7]],
    [Op.TXN, 0, INNER],
    [Op.DELETE_RANGE, 9, [1200, PAIRS]],
]
COUNT = REPLY_BYTES_MAX // MIB + 6
RANGE = [b"big/", b"big0", 0, 0, 0, 0, False, False, False, 0, 0, 0, 0]


@pytest.mark.parametrize("encoding", [ProtobufEncoding(FakeNode()), JsonEncoding(FakeNode())], ids=["gRPC", "JSON"])
@pytest.mark.parametrize(
    ("method", "result"),
    [
        ("KV/Txn", [True, OPERATIONS]),
        ("KV/DeleteRange", [1200, PAIRS]),
        ("Lease/LeaseTimeToLive", [7, -1, 60, [pair[0] for pair in PAIRS]]),
        ("Lease/LeaseLeases", list(range(1, 1200))),
    ],
)
def test_the_chunks_of_a_response_are_its_plain_encoding(encoding: Encoding, method: str, result: Any) -> None:
    call = UNARY_CALLS[f"/etcdserverpb.{method}"]
    assert call.answer is not None
    revision, values = values_of_reply(call.response_type, encode([1, 9, result]))
    encoder = ChunkedEncoder(encoding, call.response_type, encoding.header(revision), values)
    whole = encoding.write(call.response_type, [encoding.header(9), *call.answer(result)])
    first = list(encoder.chunks())
    assert b"".join(filter(None, first)) == whole
    assert None in first
    assert encoder.size_bytes == len(whole)
    # The second run is sent as it is made.
    assert b"".join([bytes(chunk) for chunk in encoder.chunks() if chunk]) == whole


@pytest.mark.parametrize("encoding", [ProtobufEncoding(FakeNode()), JsonEncoding(FakeNode())], ids=["gRPC", "JSON"])
def test_nested_reads_from_a_view_are_the_same_as_through_the_log(encoding: Encoding) -> None:
    rig = Rig()
    call = UNARY_CALLS["/etcdserverpb.KV/Txn"]
    for key in b"a", b"b", b"c", b"a":
        rig.put(key, key)
    fails = [[0, 0, b"a", 7]]
    innermost = [fails, [[Op.RANGE, [b"c"]]], [[Op.RANGE, [b"a", b"z", 0, 3]], [Op.TXN, [[], [], []]]]]
    inner = [[], [[Op.RANGE, [b"x", b"z"]], [Op.TXN, innermost], [Op.RANGE, [b"a", b"z", 2]]], []]
    arguments = [[], [[Op.RANGE, [b"a"]], [Op.TXN, inner], [Op.RANGE, [b"b"]]], []]
    revision = rig.machine.revision
    header = encoding.header(rig.machine.revision)
    assert call.answer is not None
    whole = encoding.write("TxnResponse", [header, *call.answer(rig.txn(*arguments).result)])
    plan, ranges = run(rig.machine.read_branch(arguments))
    view = Views(rig.machine, float, shares_of(float)).open(revision, ranges, plan)
    rig.put(b"b", b"later")
    encoder = ChunkedEncoder(encoding, "TxnResponse", header, lambda: values_of_view(view, is_measured=False))
    assert b"".join(filter(None, list(encoder.chunks()))) == whole


@pytest.mark.parametrize("kept_bytes", [0, 20_000, MIB])
def test_only_what_the_cache_has_dropped_is_read_again(kept_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.etcd.services.large_response.LARGE_ANSWERS_KEPT_BYTES", kept_bytes)
    monkeypatch.setattr("coord.mvcc.reads.ranges.RANGE_SLICE_BYTES", 3000)
    encoded: list[int] = []

    def counted(records: Any) -> bytes:
        encoded.append(len(records))
        return write_pairs(records)

    monkeypatch.setattr(ProtobufEncoding, "pairs", staticmethod(counted))
    keys = [b"k%03d" % number for number in range(25)]

    async def scenario(host: SimHost, node: Node) -> None:
        await fill(SimClient(node), keys)
        client = GrpcClient(node)
        ranged = [[b"k", b"l", 0, 0, 1, 1]]  # a sorted range
        stream = client.open("/etcdserverpb.KV/Txn", "TxnRequest", [], [ranged, ranged], end=True)
        await client.run(0.1)
        ((_, _, responses),) = client.messages(stream, "TxnResponse")
        assert [[(pair[0], pair[4]) for pair in one[0][1]] for one in responses] == [
            [(key, key * 250) for key in keys]
        ] * 2
        assert sum(encoded) - 50 in {0: [50], 20_000: range(30, 36), MIB: [0]}[kept_bytes]
        assert not node.reader.views.open_views

    play(scenario)


@pytest.mark.parametrize("keys_only", [False, True])
def test_a_second_run_has_the_bytes_of_the_first_whatever_was_written(keys_only, monkeypatch):
    for module in ("mvcc.reads.ranges", "etcd.encoding.chunked"):
        monkeypatch.setattr(f"coord.{module}.RANGE_SLICE_KEYS", 7)
    rig = Rig()
    encoding = ProtobufEncoding(FakeNode())
    rig.write(Op.LEASE_GRANT, 60, 1 << 60)
    rig.txn([], [[Op.PUT, [b"k%02d" % number, bytes(number * 9), (number == 5) << 60]] for number in range(40)], [])
    view = Views(rig.machine, float, shares_of(float)).open(
        rig.machine.revision, [RangeRequest(b"k", b"l", keys_only=keys_only)]
    )
    encoder = ChunkedEncoder(encoding, "RangeResponse", None, lambda: values_of_view(view, is_measured=True))
    first = b"".join(map(bytes, filter(None, encoder.chunks())))
    assert len(first) == encoder.size_bytes
    assert [len(pair[4]) for pair in read("RangeResponse", first)[1]] == [n * 9 * (not keys_only) for n in range(40)]
    for key in b"k00a", b"k00b", b"k09":
        rig.put(key, b"later")
    rig.write(Op.DELETE_RANGE, b"k20", b"k25")
    assert b"".join(map(bytes, filter(None, encoder.chunks()))) == first


@pytest.mark.parametrize("kept_bytes", [0, 3_000, MIB])
def test_the_values_of_a_range_in_key_order_are_read_once(kept_bytes, monkeypatch):
    monkeypatch.setattr("coord.etcd.services.large_response.LARGE_ANSWERS_KEPT_BYTES", kept_bytes)
    for name in ("encoding.pairs.VALUES_SLICE_BYTES", "services.large_response.RANGE_SLICE_BYTES"):
        monkeypatch.setattr(f"coord.etcd.{name}", 2000)
    positions = []
    join = UnreadPairs.__bytes__
    monkeypatch.setattr(UnreadPairs, "__bytes__", lambda pairs: positions.extend(pairs.positions) or join(pairs))
    monkeypatch.setattr("coord.node.dispatch._VIEW_KEYS", 5)
    keys = [b"k%03d" % number for number in range(25)]

    async def scenario(host, node):
        await fill(SimClient(node), keys)
        client = GrpcClient(node)
        stream = client.open("/etcdserverpb.KV/Range", "RangeRequest", b"k", b"l", end=True)
        await client.run(0.1)
        ((_, found, _, count),) = client.messages(stream, "RangeResponse")
        assert [(pair[0], pair[4]) for pair in found] == [(key, key * 250) for key in keys]
        assert len(positions) == count == len(keys)
        assert not node.reader.views.open_views

    play(scenario)


@pytest.fixture
def slices(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Small slices. For each whose values are read, the list gets their size."""
    for name in ("encoding.pairs.VALUES_SLICE_BYTES", "services.large_response.RANGE_SLICE_BYTES"):
        monkeypatch.setattr(f"coord.etcd.{name}", 2000)
    monkeypatch.setattr("coord.node.dispatch._VIEW_KEYS", 5)
    sizes = list[int]()
    join = UnreadPairs.__bytes__
    monkeypatch.setattr(UnreadPairs, "__bytes__", lambda pairs: sizes.append(len(pairs)) or join(pairs))
    return sizes


async def open_list(node: Node, count: int = 1) -> GrpcClient:
    await fill(SimClient(node), [b"k%03d" % number for number in range(100)])
    client = GrpcClient(node)
    for _ in range(count):
        client.open("/etcdserverpb.KV/Range", "RangeRequest", b"k", b"l", end=True)
    return client


@pytest.mark.parametrize(("count", "slice_s", "per_turn"), [(1, 0, 4), (3, 0, 4), (1, 0.0011, 2), (1, 0.0021, 1)])
def test_other_tasks_run_after_four_slices_or_two_milliseconds(count, slice_s, per_turn, slices):
    async def scenario(host, node):
        client = await open_list(node, count)
        seen = [0]
        node.reader.shares.clock = lambda: len(slices) * slice_s
        client.socket.take([client.machine.data_to_send()])
        for _ in range(300):
            await trio.lowlevel.checkpoint()
            seen.append(len(slices))
        assert len(slices) == 50 * count
        # Trio runs the tasks of a pass in any order, so this one may be first in a pass and last in the next.
        assert max(later - earlier for earlier, later in pairwise(seen)) in (per_turn, 2 * per_turn)

    play(scenario)


def test_a_list_goes_on_while_an_entry_is_half_applied(slices, monkeypatch):
    monkeypatch.setattr("coord.transport.http2.output.SEND_BUFFER_HIGH_BYTES", 10_000)
    monkeypatch.setattr("coord.mvcc.slicing.SLICE_WORK", 20)

    async def scenario(host, node):
        client = await open_list(node)
        client.socket.take([client.machine.data_to_send()])
        await trio.sleep(1)
        async with trio.open_nursery() as nursery:
            node.applier.is_held = True
            nursery.start_soon(SimClient(node).write, Op.DELETE_RANGE, [b"k", b"l"])
            await trio.sleep(0.5)
            node.applier.is_held = False
            node.applier.turn()
            node.applier.is_held = True
            await client.run(0.5)
            assert node.machine.is_applying
            assert len(slices) == 50
            node.applier.is_held = False
            node.loop.wake()

    play(scenario)


def test_a_client_that_does_not_read_gets_one_slice_above_its_buffer(slices, monkeypatch):
    monkeypatch.setattr("coord.transport.http2.output.SEND_BUFFER_HIGH_BYTES", 10_000)

    async def scenario(host, node):
        client = await open_list(node)
        client.socket.take([client.machine.data_to_send()])
        await trio.sleep(1)
        assert sum(slices[:-1]) <= 10_000 < sum(slices) + 200
        await client.run(0.5)
        assert len(slices) == 50

    play(scenario)


def test_slices_that_are_too_short_to_count_alone_are_charged_together(slices, monkeypatch):
    took_s = SHORT_READ_S * 0.15
    charged = []
    monkeypatch.setattr(Shares, "charge", lambda _, user, spent_s: charged.append(spent_s))

    async def scenario(host, node):
        node.reader.shares.clock = lambda: len(slices) * took_s
        client = await open_list(node)
        client.connection.requester.login = Login("ann")
        await client.run(0.1)
        assert charged == pytest.approx([8 * took_s] * 6)

    play(scenario)


def test_the_time_of_slices_counts_for_their_client_also_without_a_user(slices):
    async def scenario(host, node):
        node.reader.shares.clock = lambda: len(slices) * 0.001
        client = await open_list(node)
        await client.run(0.5)
        (time,) = node.context.client_times.take()
        assert (time.peer, time.operation, time.prefix) == ("client:1", "range", b"k")
        assert time.spent_s == pytest.approx(0.05)

    play(scenario)


@pytest.fixture(scope="module")
def pairs(ask: Ask) -> list[Any]:
    """More than one reply of coord's own protocol can hold."""
    for number in range(COUNT):
        ask("KV/Put", b"big/%03d" % number, bytes([number * 37 % 251]) * MIB)
    return [ask("KV/Range", b"big/%03d" % number)[1][0] for number in range(COUNT)]


@pytest.fixture
def unlimited_channel(node: NodeProcess) -> Iterator[grpc.Channel]:
    with grpc.insecure_channel(node.endpoint, [("grpc.max_receive_message_length", -1)]) as channel:
        yield channel


@pytest.mark.slow
def test_a_range_above_the_size_of_a_reply_is_whole(pairs: list[Any], unlimited_channel: grpc.Channel) -> None:
    def call(method: str, *fields: Any) -> list[Any]:
        answer = unlimited_channel.unary_unary(f"/etcdserverpb.KV/{method}")(
            write(f"{method}Request", fields), timeout=60
        )
        return read(f"{method}Response", answer)

    is_same = call("Range", *RANGE[:2], COUNT - 1)[1:] == [pairs[:-1], True, COUNT]
    assert is_same
    by_value = [*RANGE[:4], 2, 4, *RANGE[6:]]
    is_absent = [0, 0, b"big/", 0, None, None, None, None, b"big0"]
    header, succeeded, responses = call("Txn", [is_absent], [], [[by_value], [[b"none"]]])
    assert not succeeded
    assert [response[0][0][2] for response in responses] == [header[2]] * 2
    expected = [[sorted(pairs, key=lambda pair: pair[4], reverse=True), False, COUNT], [[], False, 0]]
    is_same = [response[0][1:] for response in responses] == expected
    assert is_same


@pytest.mark.slow
def test_a_range_in_a_nested_transaction_is_whole(pairs: list[Any], unlimited_channel: grpc.Channel) -> None:
    request = write("TxnRequest", [[], [[None, None, None, [[], [[RANGE]], []]]], []])
    _, _, (outer,) = read("TxnResponse", unlimited_channel.unary_unary("/etcdserverpb.KV/Txn")(request, timeout=60))
    (inner,) = outer[3][2]
    is_same = inner[0][1:] == [pairs, False, COUNT]
    assert is_same


@pytest.mark.slow
def test_a_slow_client_gets_its_revision_though_that_is_compacted(
    pairs: list[Any], node: NodeProcess, ask: Ask
) -> None:
    host, _, port = node.endpoint.rpartition(":")
    with closing(Http(host, int(port), timeout=60)) as web:
        web.connect()
        web.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        web.request("POST", "/v3/kv/range", json.dumps({"key": b64("big/"), "range_end": b64("big0")}))
        response = web.getresponse()
        ask("KV/DeleteRange", b"big/", b"big0")
        ask("KV/Compact", ask("KV/Put", b"later", b"1")[0][2])
        ask("KV/Put", b"later", b"2")
        answer = json.loads(response.read())
    assert [(pair["key"], len(pair["value"])) for pair in answer["kvs"]] == [
        (b64(pair[0].decode()), (MIB + 2) // 3 * 4) for pair in pairs
    ]
    # This is answered when the records are gone.
    ask("KV/Compact", ask("KV/Put", b"later", b"3")[0][2], True)
