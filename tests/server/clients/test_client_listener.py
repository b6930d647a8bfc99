"""The client listener on real sockets: isolation, limits, hostile clients, and a clean end."""

from __future__ import annotations

import errno
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio_websocket

from coord import __version__
from coord.codec import decode, encode
from coord.config import Url
from coord.errors import ConfigError, no_leader
from coord.limits import EMPTY_FRAGMENTS_SPARE, SEND_BUFFER_HIGH_BYTES
from coord.loops.poller import Poller
from coord.observe.log import RecordingLog
from coord.observe.metrics import Metrics
from coord.protocol.client_protocol import hello
from coord.protocol.ops import Method
from coord.server.clients.client_listener import ClientListener
from coord.transport.link import Link, LinkClosed, LinkFailed
from tests.server.fake_node import FakeNode, connected_clients, get, put
from tests.transport.helpers import open_link

HANDSHAKE = (
    b"GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: coord.v1\r\n\r\n"
)


class Served:
    """A listener that serves on a port, with the node behind it."""

    def __init__(self, **limits: int) -> None:
        self.node = FakeNode()
        self.log = RecordingLog()
        self.metrics = Metrics()
        self.listener = ClientListener(self.node, self.log, self.metrics, connected=connected_clients(), **limits)
        [self.url] = self.listener.listen([Url("127.0.0.1", 0)])

    async def connect(self) -> Link:
        return await open_link(self.url.host, self.url.port, subprotocol="coord.v1")

    async def connect_as(self, name: str) -> Link:
        link = await self.connect()
        link.send(hello(name, 0))
        return link

    async def raw(self, data: bytes = b"") -> trio.SocketStream:
        stream = await trio.open_tcp_stream(self.url.host, self.url.port)
        await stream.send_all(data)
        return stream


@asynccontextmanager
async def served(**limits: int) -> AsyncIterator[Served]:
    made = Served(**limits)
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            await nursery.start(made.listener.serve)
            yield made
            nursery.cancel_scope.cancel()


async def works(link: Link, value: bytes = b"v") -> None:
    link.send(put(b"k", value))
    assert decode(await link.recv())[5][0][2] is None
    link.send(get(b"k"))
    assert decode(await link.recv())[5][0][2][0][0][5] == value


def test_serves_with_hello_first() -> None:
    async def main() -> None:
        async with served() as made, await made.connect() as link:
            assert decode(await link.recv()) == [0, 1, 0xC0FFEE, 7, "n1", __version__, 1536 * 1024, 128, 1024, True]
            await works(link)
            assert made.metrics.client_connections == made.listener.connections == 1
        assert made.log.names[0] == "client.listener.opened"

    trio.run(main)


def test_stock_websocket_client() -> None:
    async def main() -> None:
        async with (
            served() as made,
            trio_websocket.open_websocket(
                made.url.host, made.url.port, "/", use_ssl=False, subprotocols=["coord.v1"]
            ) as client,
        ):
            assert decode(await client.get_message())[0] == 0
            await client.send_message(put(b"k", b"v"))
            assert decode(await client.get_message())[5] == [[1, 2, None]]

    trio.run(main)


def test_a_bug_ends_only_its_own_connection() -> None:
    async def main() -> None:
        async with served() as made, await made.connect() as bystander, await made.connect() as victim:
            await bystander.recv()
            await victim.recv()
            victim.send(encode([1, [[1, 43, 0, []]]]))
            with pytest.raises(LinkClosed) as ended:
                await victim.recv()
            assert ended.value.code == 1011
            await works(bystander)
            [failed] = made.log.of("client.connection.failed")
            assert "a mistake in the node" in failed["error"]

    trio.run(main)


@pytest.mark.parametrize(
    "hostile",
    [
        b"\x81\x85\0\0\0\0hello",
        b"\x82\x05hello",
        b"\x82\xff\x7f\xff\xff\xff\xff\xff\xff\xff\0\0\0\0",
        b"\x02\x80\0\0\0\0" + b"\x00\x80\0\0\0\0" * EMPTY_FRAGMENTS_SPARE,
        b"\x89\x80\0\0\0\0" * 1000,
        b"\xff" * 500,
    ],
    ids=["text", "unmasked", "oversized", "fragments", "ping flood", "rubbish"],
)
def test_hostile_client_is_closed_and_the_others_are_served(hostile: bytes) -> None:
    handshake = (
        b"GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n"
        b"Sec-WebSocket-Protocol: coord.v1\r\n\r\n"
    )

    async def main() -> None:
        async with served() as made, await made.connect() as bystander:
            await bystander.recv()
            async with await made.raw(handshake + hostile) as stream:
                data = b""
                try:
                    while more := await stream.receive_some():
                        data += more
                except trio.BrokenResourceError:
                    pass
                assert data.startswith(b"HTTP/1.1 101")
            await works(bystander)
            assert made.log.of("client.connection.dropped")

    trio.run(main)


def test_a_client_that_never_reads_costs_bounded_memory_and_delays_no_other() -> None:
    async def main() -> None:
        async with served() as made, await made.connect() as bystander:
            await bystander.recv()
            made.node.data[b"big"] = [b"big", 2, 2, 1, 0, b"x" * 500_000]
            async with await made.connect() as deaf:
                await deaf.recv()
                for number in range(200):
                    deaf.send(get(b"big", number + 1))
                    # Requests that arrive in one read are answered together. This wait lets each one arrive by itself.
                    await works(bystander)
                connection = list(made.listener._connections)[-1]
                assert connection.link.buffered_bytes > SEND_BUFFER_HIGH_BYTES / 2
                assert connection.link.buffered_bytes < SEND_BUFFER_HIGH_BYTES + 2 * 500_000
                of_the_bystander = 200
                assert made.metrics.client_requests_total["range"] < of_the_bystander + 50
                deaf.abort()

    trio.run(main)


def test_half_open_handshakes_are_bounded() -> None:
    async def main() -> None:
        async with served(handshakes_max=6) as made:
            slow = [await made.raw(b"GET / HTTP/1.1\r\n") for _ in range(5)]
            await until(lambda: made.listener._handshakes.count == 5)
            async with await made.raw() as stream:
                assert (await stream.receive_some()).startswith(b"HTTP/1.1 503")
            with pytest.raises(LinkFailed) as failed:
                await made.connect()
            assert failed.value.status in (0, 503)
            await slow.pop().aclose()
            await until(lambda: made.listener._handshakes.count == 4)
            async with await made.connect() as link:
                await link.recv()
                await works(link)
            for stream in slow:
                await stream.aclose()

    trio.run(main)


def test_connections_are_bounded_and_health_checks_are_still_answered() -> None:
    """An orchestrator that gets no answer would end the member. Then all its clients would move to the next one."""

    async def main() -> None:
        async with served(connections_max=1) as made, await made.connect() as first:
            await first.recv()
            async with await made.connect_as("app[1]@host") as refused:
                with pytest.raises(LinkClosed, match="too many connections: this member accepts at most 1"):
                    await refused.recv()
            assert made.log.of("client.connection.refused")[0]["status"] == 503
            assert made.metrics.client_refused_total == 1
            async with await made.raw(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n") as stream:
                assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
            await works(first)

    trio.run(main)


def test_a_connection_that_the_kernel_cannot_poll_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel limits a user's places in polls, whatever the number of descriptors."""

    async def main() -> None:
        async with served() as made, await made.connect() as first:
            await first.recv()
            await works(first)  # so that the node already reads from this connection

            async def refuse(poller: Poller, fd: int, on_readable: object) -> None:
                raise OSError(errno.ENOSPC, "No space left on device")

            with monkeypatch.context() as patch:
                patch.setattr(Poller, "run_reader", refuse)
                answer = b""
                async with await made.raw(HANDSHAKE) as stream:
                    while part := await stream.receive_some():
                        answer += part
                assert b"too many connections" in answer
            assert made.log.of("client.connection.refused")[0]["reason"] == "No space left on device"
            assert not made.log.of("client.connection.failed")
            await works(first)

    trio.run(main)


def test_a_node_without_a_cluster_answers_only_status() -> None:
    async def main() -> None:
        async with served() as made:
            cluster, made.node.cluster_id = made.node.cluster_id, 0
            why = made.node.failing["linearizable_read"] = no_leader("n1 waits for n2, n3")
            async with await made.connect() as link:
                assert decode(await link.recv())[:4] == [0, 1, 0, made.node.member_id]
                link.send(encode([1, [[1, Method.RANGE, 0, [b"k"]], [2, Method.STATUS, 0, []]]]))
                (get, status) = decode(await link.recv())[5]
                assert get == [1, 0, None, why._to_wire()]
                assert status[3][:2] == ["Unimplemented", "method 41"], "the node was asked"
                put = encode([[0, 1, None, [b"k", b"v"]]])
                link.send(encode([2, 0, 0, [[3, 0]], put]))
                message = decode(await link.recv())
                assert message[1] == 0
                assert message[5] == [[3, 0, None, why._to_wire()]]
                assert not made.node.data
                made.node.cluster_id = cluster
                await works(link)

    trio.run(main)


def test_graceful_shutdown() -> None:
    async def main() -> None:
        made = Served()
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                await nursery.start(made.listener.serve)
                link = await made.connect()
                await link.recv()
                made.listener.stop_accepting()
                made.listener.announce("server stopped")
                assert decode(await link.recv()) == [3, "server stopped"]
                await works(link)
                made.node.is_lazy = True
                link.send(put(b"last", b"1", 77))
                await until(lambda: bool(made.node.waiting))
                sink, reply = made.node.waiting[0]
                sink.reply(reply)
                async with trio.open_nursery() as closing:
                    closing.start_soon(made.listener.close, "server stopped")
                    assert decode(await link.recv())[5][0][0] == 77
                    with pytest.raises(LinkClosed) as ended:
                        await link.recv()
                    assert (ended.value.code, ended.value.reason) == (1012, "server stopped")
                    await link.aclose()
            with pytest.raises(LinkFailed):
                await made.connect()
        assert made.metrics.client_connections == 0

    trio.run(main)


def test_an_address_that_cannot_be_bound_is_reported() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        url = Url("127.0.0.1", taken.getsockname()[1])
        gateway = ClientListener(FakeNode(), RecordingLog(), Metrics(), connected=connected_clients())
        with pytest.raises(ConfigError, match=f"cannot listen on {url}: Address already in use"):
            gateway.listen([Url("127.0.0.1", 0), url])
        assert gateway._listeners.urls == []


async def until(condition: object) -> None:
    while not condition():  # type: ignore[operator]
        await trio.lowlevel.checkpoint()
