"""One connection: what reaches the node, and in which frames and order the answers come back."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from coord.codec import decode, encode
from coord.limits import REQUESTS_OPEN_PER_CONNECTION, SEND_BUFFER_HIGH_BYTES
from coord.node.core.ports import Sink
from coord.node.core.replies import reply_ok
from coord.observe.log import RecordingLog
from coord.observe.metrics import Metrics
from coord.protocol.client_protocol import writes_frame
from coord.protocol.id_run import reply_run
from coord.protocol.server_protocol import FrameHeads
from coord.server.clients.connection import FRAME_SPLIT_BYTES, Connection
from coord.testing.memory_links import WINDOW_BYTES, MemoryLink, MemoryWire
from coord.transport.link import LinkClosed
from tests.server.fake_node import FakeNode, get, put

NULL = b"\xf6"


class ConnectionRig:
    """A connection between a client's end of a wire and a fake node."""

    def __init__(self) -> None:
        self.node = FakeNode()
        self.wire = MemoryWire()
        self.metrics = Metrics()
        self.log = RecordingLog()
        self.connection = Connection(
            self.wire.server, self.node, FrameHeads(self.node.member_id), self.log, self.metrics
        )
        self.end: LinkClosed | None = None

    @property
    def client(self) -> MemoryLink:
        return self.wire.client

    async def serve(self) -> None:
        self.end = await self.connection.serve()

    async def replies(self, data: bytes) -> list[Any]:
        """Return what the frames that answer `data` contain."""
        self.client.send(data)
        await wait_all_tasks_blocked()
        replies: list[Any] = []
        for frame in await self.client.recv_many():
            wire = decode(frame, is_counted=False)
            assert wire[:5] == [1, self.node.cluster_id, 7, 3, 7]
            replies += wire[5]
        return replies


@asynccontextmanager
async def rig() -> AsyncIterator[ConnectionRig]:
    made = ConnectionRig()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(made.serve)
        yield made
        made.client.close()


def with_rig(test: Callable[[ConnectionRig], Awaitable[None]]) -> Callable[[], None]:
    def run() -> None:
        async def main() -> None:
            with trio.fail_after(20):
                async with rig() as made:
                    await test(made)

        trio.run(main)

    return run


@with_rig
async def test_put_and_get(rig: ConnectionRig) -> None:
    assert await rig.replies(put(b"a", b"1", 5)) == [[5, 2, None]]
    assert await rig.replies(get(b"a", 6)) == [[6, 2, [[[b"a", 2, 2, 1, 0, b"1"]], False, 1]]]
    assert rig.metrics.client_requests_total == {"put": 1, "range": 1}
    assert rig.metrics.client_frames_received_total == 2
    assert rig.metrics.client_frames_sent_total == 2


@with_rig
async def test_each_write_of_a_frame_is_counted(rig: ConnectionRig) -> None:
    put_a = [0, 1, None, [b"a", b"1"]]
    delete_a = [0, 2, None, [b"a"]]
    for writes in ([put_a] * 3, [put_a, delete_a, put_a]):
        rig.client.send(writes_frame([(place, 0) for place in range(3)], writes))
        await wait_all_tasks_blocked()
    assert rig.metrics.client_requests_total == {"put": 5, "delete_range": 1}


@with_rig
async def test_broken_message_is_answered_and_the_connection_lives_on(rig: ConnectionRig) -> None:
    for broken in (b"", b"\xff", encode([1, [[3, 20]]]), encode([9]), encode([2, 0, 0, [[3, 0]], b"\xff"])):
        [[request_id, _, result, error]] = await rig.replies(broken)
        assert request_id in (0, 3)
        assert result is None
        assert error[0] in ("InvalidArgument", "Unimplemented")
    assert await rig.replies(put(b"a", b"1")) == [[1, 2, None]]
    assert len(rig.log.of("client.message.refused")) == 5
    assert rig.metrics.client_errors_total == {"InvalidArgument": 4, "Unimplemented": 1}


@with_rig
async def test_replies_are_sent_only_at_flush(rig: ConnectionRig) -> None:
    """Answers leave together with the other output of the node's turn, after its messages to other nodes."""
    sinks: list[Sink] = []

    def request(sink: Sink, request_id: int, *_: Any) -> None:
        sink.reply(reply_ok(request_id, 2, NULL))
        sinks.append(sink)

    rig.node.request = request  # type: ignore[method-assign]
    rig.client.send(get(b"a", 5))
    await wait_all_tasks_blocked()
    assert rig.metrics.client_frames_sent_total == 0
    sinks[0].flush()
    assert decode(await rig.client.recv())[5] == [[5, 2, None]]
    # The connection itself sends a refusal, together with the answers that are ready.
    rig.client.send(get(b"a", 6))
    [six, [zero, *_]] = await rig.replies(b"\xff")
    assert (six, zero) == ([6, 2, None], 0)


@with_rig
async def test_id_that_is_still_open_is_refused(rig: ConnectionRig) -> None:
    rig.node.is_lazy = True
    rig.client.send(get(b"a", 5))
    for again in (get(b"b", 5), put(b"b", b"2", 5)):
        [[request_id, _, _, error]] = await rig.replies(again)
        assert request_id == 0
        assert "request id 5 is already in use" in error[1]
    assert b"b" not in rig.node.data
    rig.node.answer_all()
    assert decode(await rig.client.recv())[5][0][0] == 5
    rig.node.is_lazy = False
    assert (await rig.replies(get(b"a", 5)))[0][0] == 5


@with_rig
async def test_a_reply_to_a_run_of_ids_closes_them_all(rig: ConnectionRig) -> None:
    rig.node.is_lazy = True
    writes = [[0, 1, None, [b"a", b"1"]]] * 3
    run = writes_frame([(place, 0) for place in range(5, 8)], writes)
    rig.client.send(run)
    [[request_id, _, _, error]] = await rig.replies(writes_frame([(7, 0)], writes[:1]))
    assert (request_id, error[1]) == (
        0,
        "coord: request id 7 is already in use by a pending request on this connection",
    )
    sink = rig.node.sinks[0]
    sink.reply(reply_run(range(5, 8), 2))
    rig.node.waiting.clear()
    rig.node.is_lazy = False
    sink.flush()
    assert decode(await rig.client.recv())[5] == [[5, 2, None, None, 3]]
    assert [reply[0] for reply in await rig.replies(run)] == [5, 6, 7]
    assert rig.metrics.client_errors_total == {"InvalidArgument": 1}


@with_rig
async def test_id_that_is_twice_in_one_message_is_refused(rig: ConnectionRig) -> None:
    write = [0, 1, None, [b"k", b"v"]]
    twice = encode([2, 0, 0, [[5, 0], [5, 0]], encode([write, write])])
    [[request_id, _, _, error]] = await rig.replies(twice)
    assert request_id == 0
    assert "request id 5 is already in use" in error[1]
    assert rig.node.data == {}


@pytest.mark.slow
@with_rig
async def test_open_requests_are_bounded(rig: ConnectionRig) -> None:
    rig.node.is_lazy = True
    for start in range(0, REQUESTS_OPEN_PER_CONNECTION, 1024):
        rig.client.send(encode([1, [[start + n + 1, 20, 0, [b"k"]] for n in range(1024)]]))
    await wait_all_tasks_blocked()
    for one_more in (get(b"k", 2**40), put(b"k", b"v", 2**40)):
        [[request_id, _, _, error]] = await rig.replies(one_more)
        assert (request_id, error[:2]) == (2**40, ["ResourceExhausted", "etcdserver: too many requests"])
    rig.node.answer_all()
    rig.node.is_lazy = False
    answered = 0
    while answered < REQUESTS_OPEN_PER_CONNECTION:
        answered += len(await rig.client.recv_many())
    assert (await rig.replies(put(b"k", b"v", 2**40)))[0] == [2**40, 2, None]


@with_rig
async def test_a_cancel_is_passed_on_and_opens_no_request(rig: ConnectionRig) -> None:
    rig.client.send(encode([1, [[9, 40, 0, [5]], [9, 40, 0, [6]]]]))
    assert (await rig.replies(get(b"a", 9)))[0][0] == 9
    assert rig.node.cancelled == [[5], [6]]


@with_rig
async def test_client_of_another_cluster_is_refused_and_closed(rig: ConnectionRig) -> None:
    rig.client.send(encode([0, 1, "me", rig.node.cluster_id]))
    assert (await rig.replies(get(b"a")))[0][0] == 1
    [[request_id, _, _, error]] = await rig.replies(encode([0, 1, "me", 5]))
    assert (request_id, error[:2]) == (0, ["FailedPrecondition", "etcdserver: cluster ID mismatch"])
    with pytest.raises(LinkClosed) as ended:
        await rig.client.recv()
    assert ended.value.reason == "etcdserver: cluster ID mismatch"


@with_rig
async def test_answers_of_a_turn_leave_in_one_frame_each(rig: ConnectionRig) -> None:
    await rig.replies(put(b"a", b"1"))
    sink = rig.node.sinks[0]
    for number in range(5):
        sink.reply(reply_ok(number, 2, NULL))
    for number in range(5):
        sink.notify(encode([1, [number], 2]))
    sink.flush()
    sink.flush()
    frames = [decode(frame) for frame in await rig.client.recv_many()]
    assert [frame[0] for frame in frames] == [1, 2]
    assert [len(frame[5]) for frame in frames] == [5, 5]


@with_rig
async def test_progress_answer_follows_the_events_that_it_covers(rig: ConnectionRig) -> None:
    """S30. In reverse, a watch's first event comes after the reply that creates the watch."""
    await rig.replies(put(b"a", b"1"))
    sink = rig.node.sinks[0]
    sink.reply(reply_ok(1, 2, encode([5, 2])))
    sink.notify(encode([0, [5], 3, [[0, [b"a", 2, 3, 2, 0, b"x"], None]]]))
    sink.reply(reply_ok(2, 3, encode(3)))
    sink.flush()
    frames = [decode(frame) for frame in await rig.client.recv_many()]
    assert [frame[0] for frame in frames] == [1, 2, 1]
    assert frames[0][5] == [[1, 2, [5, 2]]]
    assert frames[2][5] == [[2, 3, 3]]


@with_rig
async def test_large_answers_leave_in_several_frames(rig: ConnectionRig) -> None:
    await rig.replies(put(b"a", b"1"))
    sink = rig.node.sinks[0]
    large = encode(b"x" * (FRAME_SPLIT_BYTES // 3))
    for number in range(7):
        sink.reply(reply_ok(number, 2, large))
    sink.reply(reply_ok(7, 2, encode(b"x" * (3 * FRAME_SPLIT_BYTES))))
    sink.flush()
    ids: list[int] = []
    for _ in range(5):
        frame = await rig.client.recv()
        ids += [reply[0] for reply in decode(frame)[5]]
    assert ids == list(range(8))


@with_rig
async def test_client_that_does_not_read_is_not_read(rig: ConnectionRig) -> None:
    await rig.replies(put(b"big", b"x" * 200_000))
    asked = 0
    while rig.wire.server.buffered_bytes <= SEND_BUFFER_HIGH_BYTES and asked < 100:
        asked += 1
        rig.client.send(get(b"big", asked))
        await wait_all_tasks_blocked()
    assert rig.node.sinks[0].is_slow()
    served = rig.metrics.client_requests_total["range"]
    for _ in range(10):
        asked += 1
        rig.client.send(get(b"big", asked))
        await wait_all_tasks_blocked()
    assert rig.metrics.client_requests_total["range"] == served
    assert rig.wire.server.buffered_bytes < SEND_BUFFER_HIGH_BYTES + 2 * WINDOW_BYTES
    answered = 0
    while answered < asked:
        answered += sum(len(decode(frame)[5]) for frame in await rig.client.recv_many())
    assert not rig.node.sinks[0].is_slow()


def test_the_node_forgets_a_connection_whose_link_ends() -> None:
    async def main() -> None:
        async with rig() as made:
            await made.replies(put(b"a", b"1"))
            sink = made.node.sinks[0]
            made.client.abort()
            await wait_all_tasks_blocked()
            assert made.end is not None
            assert made.node.forgotten == [sink]
            sink.reply(reply_ok(1, 2, NULL))
            sink.notify(encode([1, [1], 2]))
            sink.flush()
            assert made.metrics.client_frames_sent_total == 1

    trio.run(main)


def test_a_bug_in_the_node_is_raised_and_the_node_forgets_the_connection() -> None:
    async def main() -> None:
        made = ConnectionRig()
        made.client.send(encode([1, [[1, 43, 0, []]]]))
        with pytest.raises(RuntimeError, match="a mistake in the node"):
            await made.serve()
        assert made.node.forgotten == [made.connection]

    trio.run(main)
