"""Large revisions reach etcd's clients in bounded memory, and a stream that is not read holds up no other."""

from __future__ import annotations

from base64 import b64decode, b64encode
from typing import Any

import pytest
import trio

from coord.limits import WATCH_HOLD_IDLE_S
from coord.node.node import Node
from coord.protocol.ops import Op
from coord.testing.sim.node import SimClient, SimHost, SimSettings
from tests.node.conftest import play
from tests.node.watches.test_large_revisions import KEYS, fill, small_limits

from .in_memory import GrpcClient, JsonClient

__all__ = ["small_limits"]
HIGH_BYTES = 20_000
DELETED = [(key, key * 250) for key in KEYS]


@pytest.fixture(autouse=True)
def small_buffers(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {
        "transport.http2.output.SEND_BUFFER_HIGH_BYTES": HIGH_BYTES,
        "transport.http2.output.TAKEN_BYTES": HIGH_BYTES // 4,
        "transport.http2.output.CROWDED_BYTES": 4 * HIGH_BYTES,
        "transport.http2.output.FULL_BYTES": 8 * HIGH_BYTES,
        "etcd.json_server.SEND_BUFFER_HIGH_BYTES": HIGH_BYTES,
        "etcd.connection.UNWRITTEN_BYTES_MAX": HIGH_BYTES // 16,
        "etcd.services.watch._SENT_AT_ONCE_BYTES": HIGH_BYTES // 4,
        "etcd.services.watch.EVENTS_JOINED_BYTES": HIGH_BYTES // 4,
    }.items():
        monkeypatch.setattr(f"coord.{name}", value)


def events(messages: list[Any], watch_id: int = 0) -> list[tuple[bytes, bytes | None]]:
    """Return the keys and previous values that a watch got. Fragments are joined as by Go's client."""
    found: list[Any] = []
    open_id = None
    for _, message_id, _, _, _, _, is_fragment, some in messages:
        assert open_id in (None, message_id), "something came between fragments"
        assert open_id is None or some
        open_id = message_id if is_fragment else None
        found += [(pair[0], before and before[4]) for _, pair, before in some if message_id == watch_id]
    return found


@pytest.mark.slow
@pytest.mark.parametrize("fragment", [False, True], ids=["one message", "fragments"])
def test_watches_of_one_stream_get_a_large_delete(fragment: bool) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        client = GrpcClient(node)
        await fill(writer, KEYS)
        stream = client.watch(b"k", b"l", fragment=fragment)
        client.watch(b"k", b"l", on=stream, fragment=fragment)
        client.watch(b"x", on=stream)
        await client.run()
        await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        await writer.put(b"x", b"v")
        await client.run(0.04)
        client.watch(b"k", b"l", node.revision - 1, on=stream, fragment=fragment)
        most_bytes = 0
        for _ in range(100):
            most_bytes = max(most_bytes, client.server.buffered_bytes + client.socket.buffered_bytes)
            await client.run(0.02)
        messages = client.messages(stream)
        assert [events(messages, one) for one in range(4)] == [DELETED, DELETED, [(b"x", None)], DELETED]
        assert fragment or len(messages) == 8
        assert max(most_bytes, client.socket.most_bytes) < 3 * HIGH_BYTES

    play(scenario)


@pytest.mark.parametrize("fragment", [False, True], ids=["one message", "fragments"])
def test_a_watch_by_json_gets_a_large_delete(fragment: bool) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        client = JsonClient(node)
        await fill(writer, KEYS)
        create = {"key": "aw==", "range_end": "bA==", "prev_kv": True, "fragment": fragment}
        await client.post("/v3/watch", {"create_request": create})
        await client.run()
        await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        await client.run(2)
        _, *messages = client.messages()
        found = [(event["kv"]["key"], event["prev_kv"]["value"]) for one in messages for event in one["events"]]
        assert [(b64decode(key), b64decode(value)) for key, value in found] == DELETED
        assert [one.get("fragment", False) for one in messages] == [True] * (len(messages) - 1) + [False]
        assert (len(messages) > 1) == fragment
        assert client.socket.most_bytes < 2 * HIGH_BYTES

    play(scenario)


def test_a_cancel_waits_for_the_end_of_a_message() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        client = GrpcClient(node)
        await fill(writer, KEYS)
        stream = client.watch(b"k", b"l")
        await client.run()
        await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        await client.run(0.04)
        client.ask(stream, None, [0])
        await client.run(2)
        _, message, canceled = client.messages(stream)
        assert (events([message]), canceled[3]) == (DELETED, True)
        assert not client.answers[stream].is_ended

    play(scenario)


def test_a_message_that_cannot_be_finished_ends_its_stream() -> None:
    """The client then resumes, and learns of the compaction."""

    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        client = GrpcClient(node)
        by_json = JsonClient(node)
        await fill(writer, KEYS)
        stream = client.watch(b"k", b"l")
        await by_json.post("/v3/watch", {"create_request": {"key": "aw==", "range_end": "bA==", "prev_kv": True}})
        await client.run()
        await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        await writer.write(Op.COMPACT, [node.revision])
        await trio.sleep(2 * WATCH_HOLD_IDLE_S)
        await client.run()
        await by_json.run()
        assert len(client.messages(stream)) == len(by_json.messages()) == 1
        assert client.answers[stream].status[0] == "14"
        assert by_json.socket.closed is not None
        assert node.watches.watch_count == 0

    play(scenario)


def test_an_event_for_many_watches_is_copied_only_as_the_client_reads() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        client = GrpcClient(node)
        stream = client.watch(b"k")
        for _ in range(99):
            client.watch(b"k", on=stream)
        await client.run()
        await writer.put(b"k", bytes(10_000))
        await trio.sleep(1)
        assert client.server.buffered_bytes + client.socket.buffered_bytes < 3 * HIGH_BYTES
        await client.run(2)
        assert sorted(message[1] for message in client.messages(stream) if message[7]) == list(range(100))

    play(scenario)


async def stall(client: GrpcClient, writer: SimClient, count: int) -> list[int]:
    """Open streams that the client does not read, and give them more than their windows take."""
    streams = [client.watch(b"large") for _ in range(count)]
    client.unread.update(streams)
    await client.run(0.1)
    for _ in range(10):
        await writer.put(b"large", bytes(10_000))
        await client.run(0.1)
    return streams


def test_an_unread_stream_holds_up_no_other_and_resumes_when_it_is_read() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        client = GrpcClient(node)
        holder, waiter = [(await writer.write(Op.LEASE_GRANT, [600]))[0] for _ in range(2)]
        await writer.put(b"lock/%x" % holder, b"", holder)
        await fill(writer, KEYS)
        watch = client.watch(b"small")
        lock = client.open("/v3lockpb.Lock/Lock", "LockRequest", b"lock", waiter, end=True)
        (unread,) = await stall(client, writer, 1)
        assert client.server.waiting_bytes(unread) > HIGH_BYTES
        renewal = client.open("/etcdserverpb.Lease/LeaseKeepAlive", "LeaseKeepAliveRequest", waiter)
        large = client.open("/etcdserverpb.KV/Range", "RangeRequest", b"k", b"l", end=True)
        await writer.put(b"small", b"news")
        await writer.write(Op.LEASE_REVOKE, [holder])
        await client.run()
        assert events(client.messages(watch)) == [(b"small", None)]
        assert (
            len(client.messages(lock, "LockResponse")) == len(client.messages(renewal, "LeaseKeepAliveResponse")) == 1
        )
        assert len(client.messages(large, "RangeResponse")[0][1]) == len(KEYS)
        client.unread.clear()
        client.machine.increment_flow_control_window(2**20, unread)
        await client.run()
        assert len(events(client.messages(unread))) == 10

    play(scenario)


def test_unread_streams_that_fill_the_buffer_are_ended() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        client = GrpcClient(node)
        watch = client.watch(b"small")
        unread = await stall(client, writer, 40)
        assert client.server.buffered_bytes < 11 * HIGH_BYTES
        await writer.put(b"small", b"news")
        for _ in range(20):
            client.socket.each_tick()
            await client.run(0.04)
        assert events(client.messages(watch)) == [(b"small", None)]
        ended = [stream for stream in unread if client.answers[stream].is_ended]
        assert {client.answers[stream].status[0] for stream in ended} == {"14"}
        assert node.watches.watch_count == 41 - len(ended)

    play(scenario)


@pytest.mark.slow
def test_progress_never_points_before_the_start_of_a_watch() -> None:
    """S40: Go's client would resume from there, and get events again."""

    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        client = GrpcClient(node)
        by_json = JsonClient(node)
        alone = client.watch(b"k", b"", 4)
        beside = client.watch(b"x")
        await client.run()
        client.watch(b"k", b"", 4, on=beside)
        create = {"key": b64encode(b"k").decode(), "start_revision": 4, "progress_notify": True}
        await by_json.post("/v3/watch", {"create_request": create})
        for _ in range(3):
            await writer.put(b"other", b"v")
            await client.run()
            for stream in (alone, beside):
                client.ask(stream, None, None, [])
            await by_json.post("/v3/watch", {"progress_request": {}})
            await client.run(7)
        await by_json.run()
        received = [
            {(one[1], one[0][2]) for one in client.messages(stream) if not one[2]} for stream in (alone, beside)
        ]
        assert received == [{(0, 4), (-1, 4)}, {(0, 2), (0, 3), (0, 4), (1, 4), (-1, 4)}]
        assert {(one.get("watch_id"), one["header"]["revision"]) for one in by_json.messages()[1:]} == {
            (None, "4"),
            ("-1", "4"),
        }

    play(scenario, SimHost(1, SimSettings(options={"progress_interval_s": 2.0})))
