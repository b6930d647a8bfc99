"""The buffers of all clients together are bounded, by every protocol, and clients that read are still served."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from coord.codec import NULL
from coord.etcd.encoding.protobuf import write
from coord.etcd.link import ByteLink, JsonLink
from coord.limits import CLIENT_BUFFERS_STALL_S, KIB, MIB, PING_TIMEOUT_S
from coord.mvcc.slicing import Steps
from coord.node.core.request import Request
from coord.observe.log import RecordingLog
from coord.observe.metrics import Metrics
from coord.server.clients.client_listener import ClientListener
from coord.transport import intake
from coord.transport.http2 import frames
from coord.transport.link import Link
from coord.transport.timer import TICK_S
from coord.transport.websocket.frames import masked_binary_frame
from coord.transport.websocket.link import WebSocketLink
from tests.node.reads.test_long_reads import Client
from tests.node.reads.test_read_index import Rig as ReaderRig
from tests.server.fake_node import FakeNode, connected_clients, get
from tests.transport.helpers import pass_time, socket_pair
from tests.transport.http2.helpers import HEADERS_OF_CALL, literal, prefixed

LIMIT = 4 * MIB
STALLED_S = CLIENT_BUFFERS_STALL_S + 2 * TICK_S
PROTOCOLS = ("coord", "grpc", "json")


def grpc_call(message: bytes, path: str = "/etcdserverpb.KV/Range") -> bytes:
    """The client leaves its windows at 64 KiB, so most of a large answer waits above the link."""
    data = prefixed(message)
    head = frames.frame(frames.HEADERS, frames.END_HEADERS, 1, literal((HEADERS_OF_CALL | {":path": path}).items()))
    body = [frames.frame(frames.DATA, 0, 1, data[at : at + 16 * KIB]) for at in range(0, len(data), 16 * KIB)]
    return b"".join((frames.PREFACE, frames.settings({}), head, *body))


def post(body: bytes) -> bytes:
    return b"POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


FRAMED: dict[str, Callable[[bytes], bytes]] = {"coord": masked_binary_frame, "grpc": grpc_call, "json": post}
GETS = {"coord": get(b"k"), "grpc": write("RangeRequest", [b"k"]), "json": b'{"key":"aw=="}'}


class Rig:
    """A listener with a small budget, whose node has one value of 1 MiB."""

    def __init__(self, nursery: trio.Nursery, stack: ExitStack, clock: MockClock) -> None:
        self.node: Any = FakeNode()
        self.node.data[b"k"] = [b"k", 1, 1, 1, 0, bytes(MIB)]
        self.log = RecordingLog()
        self.listener = ClientListener(self.node, self.log, Metrics(), connected=connected_clients())
        self.budget = self.listener.budget
        self.budget.limit_bytes = LIMIT
        self.links: dict[socket.socket, Link] = {}
        self.peak_bytes = 0
        self.kernel_bytes = 32 * KIB
        self.pass_time = partial(pass_time, clock)
        self._nursery = nursery
        self._stack = stack

    async def connect(self, protocol: str, data: bytes) -> socket.socket:
        ours, theirs = socket_pair()
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, self.kernel_bytes)
        self._stack.enter_context(theirs)
        if protocol == "coord":
            self.links[theirs] = WebSocketLink(ours, is_client=False, subprotocol="coord.v1")
        elif protocol == "grpc":
            self.links[theirs] = ByteLink(ours)
        else:
            self.links[theirs] = JsonLink(_WithoutOptions(fileno=ours.detach()), b"", lambda _: None)
        self._nursery.start_soon(self.listener.serve_link, self.links[theirs])
        await self.send(theirs, data)
        return theirs

    async def send(self, sock: socket.socket, data: bytes) -> None:
        with suppress(ConnectionError):
            while data:
                with suppress(BlockingIOError):
                    data = data[sock.send(data) :]
                await wait_all_tasks_blocked()
                self.peak_bytes = max(self.peak_bytes, self.budget.total_bytes)

    async def ask(self, protocol: str, count: int = 1) -> list[socket.socket]:
        """Return new connections that have asked for the value."""
        return [await self.connect(protocol, FRAMED[protocol](GETS[protocol])) for _ in range(count)]

    async def read(self, sock: socket.socket, size: int = 2 * MIB) -> bytes:
        data = b""
        with suppress(BlockingIOError):
            while len(data) < size and (more := sock.recv(size - len(data))):
                data += more
                await wait_all_tasks_blocked()
        return data

    def count_open(self, socks: list[socket.socket]) -> int:
        return sum(self.links[sock].closed is None for sock in socks)


class _WithoutOptions(socket.socket):
    """A socket pair has no options of TCP."""

    def __init__(self, fileno: int) -> None:
        super().__init__(fileno=fileno)
        self.setblocking(False)

    def setsockopt(self, *_: Any) -> None: ...


def play(scenario: Callable[[Rig], Awaitable[None]]) -> None:
    clock = MockClock()

    @asynccontextmanager
    async def rigged() -> AsyncIterator[Rig]:
        with ExitStack() as stack:
            async with trio.open_nursery() as nursery:
                yield Rig(nursery, stack, clock)
                nursery.cancel_scope.cancel()

    async def main() -> None:
        async with rigged() as rig:
            await scenario(rig)
        assert rig.budget.total_bytes == 0
        assert not rig.log.of("client.connection.failed")

    trio.run(main, clock=clock)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_incomplete_requests_are_bounded_at_once_and_a_client_that_reads_stays(protocol: str) -> None:
    async def scenario(rig: Rig) -> None:
        [reader] = await rig.ask("coord")
        answer = await rig.read(reader, 200 * KIB)
        crowd = [await rig.connect(protocol, FRAMED[protocol](bytes(500 * KIB))[:-1]) for _ in range(20)]
        assert LIMIT < rig.peak_bytes <= LIMIT * 3 // 2
        assert len(rig.log.of("client.connection.evicted")) == 20 - rig.count_open(crowd) >= 8
        assert bytes(MIB) in answer + await rig.read(reader)

    play(scenario)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_clients_that_do_not_read_are_closed_and_a_slow_reader_gets_its_answer(protocol: str) -> None:
    async def scenario(rig: Rig) -> None:
        stalled = await rig.ask(protocol, 2)
        [reader] = await rig.ask("coord")
        answer = b""
        for _ in range(int(STALLED_S / TICK_S)):
            await rig.pass_time(TICK_S)
            answer += await rig.read(reader, 40 * KIB)
        assert rig.count_open(stalled) < 2
        assert not rig.budget.is_tight
        assert rig.log.of("client.connection.evicted")[0]["held_bytes"] > 900 * KIB
        assert bytes(MIB) in answer + await rig.read(reader)

    play(scenario)


def test_a_reader_that_is_too_slow_to_make_its_socket_writable_stays() -> None:
    async def scenario(rig: Rig) -> None:
        rig.kernel_bytes = 200 * KIB
        readers = await rig.ask("coord", 5)
        for _ in range(int(STALLED_S / TICK_S)):
            await rig.pass_time(TICK_S)
            for reader in readers:
                await rig.read(reader, 30 * KIB)
        assert rig.budget.is_tight
        assert rig.count_open(readers) == 5

    play(scenario)


def test_a_client_that_reads_a_large_answer_need_not_answer_the_ping_behind_it() -> None:
    async def scenario(rig: Rig) -> None:
        [reader] = await rig.ask("coord")
        answer = b""
        for _ in range(int(PING_TIMEOUT_S) + 3):
            await rig.pass_time(1)
            answer += await rig.read(reader, 40 * KIB)
        assert bytes(MIB) in answer + await rig.read(reader)

    play(scenario)


@pytest.mark.parametrize("is_read", [True, False])
def test_the_last_answer_of_a_connection_is_sent_for_as_long_as_it_is_read(is_read: bool) -> None:
    async def scenario(rig: Rig) -> None:
        reader = await rig.connect("json", post(GETS["json"]).replace(b"Host:", b"Connection: close\r\nHost:"))
        answer = b""
        for _ in range(int(PING_TIMEOUT_S) + 3):
            await rig.pass_time(1)
            answer += await rig.read(reader, 80 * KIB * is_read)
        assert (b'"count"' in answer + await rig.read(reader)) == is_read

    play(scenario)


def test_bytes_that_trickle_into_a_request_are_no_progress() -> None:
    async def scenario(rig: Rig) -> None:
        crowd = [await rig.connect("json", post(bytes(MIB))[:-100]) for _ in range(3)]
        for _ in range(int(STALLED_S / TICK_S)):
            for sock in crowd:
                await rig.send(sock, b" ")
            await rig.pass_time(TICK_S)
        assert rig.count_open(crowd) == 2

    play(scenario)


def test_a_stalled_client_stays_while_the_budget_lasts_or_it_holds_little() -> None:
    async def scenario(rig: Rig) -> None:
        stalled = await rig.ask("coord", 2)
        await rig.pass_time(STALLED_S)
        assert rig.count_open(stalled) == 2
        await rig.read(stalled.pop())
        readers = await rig.ask("coord", 3)
        for _ in range(int(STALLED_S / TICK_S)):
            await rig.pass_time(TICK_S)
            for reader in readers:
                await rig.read(reader, 40 * KIB)
        assert rig.budget.is_tight
        assert rig.count_open(stalled + readers) == 4

    play(scenario)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_every_client_is_slow_while_the_budget_is_full(protocol: str) -> None:
    async def scenario(rig: Rig) -> None:
        await rig.connect(protocol, b"")
        await wait_all_tasks_blocked()
        [idle] = rig.listener._connections
        assert not idle.is_slow()
        readers = await rig.ask("coord", 5)
        assert idle.is_slow()
        resumed: list[bool] = []
        if protocol == "grpc":
            idle.is_open = lambda stream: True  # type: ignore[union-attr, method-assign]
            idle.when_ready(1, lambda: resumed.append(True))  # type: ignore[union-attr]
        await rig.read(readers[0])
        await rig.pass_time(TICK_S)
        assert not idle.is_slow()
        assert bool(resumed) == (protocol == "grpc")

    play(scenario)


def test_a_request_that_was_handled_holds_nothing() -> None:
    async def scenario(rig: Rig) -> None:
        for protocol in PROTOCOLS:
            await rig.read(await rig.connect(protocol, FRAMED[protocol](b" " * (500 * KIB))))
        await rig.pass_time(TICK_S)
        assert rig.peak_bytes > 0
        assert (rig.listener.connections, rig.budget.total_bytes) == (3, 0)

    play(scenario)


def test_only_long_reads_wait_while_the_budget_is_tight() -> None:
    rig = ReaderRig()
    long = Client()
    short = Client()
    rig.reader.env.are_buffers_tight = lambda: True

    def collect(steps: int) -> Steps[bytes | None]:
        for _ in range(steps):
            rig.now += 0.01
            yield
        return NULL

    rig.reader.serializable(Request(long, 1, float("inf")), partial(collect, 20))
    rig.reader.serializable(Request(short, 2, float("inf")), partial(collect, 2))
    for _ in range(50):
        rig.reader.turn()
    assert (long.answered, short.answered) == (0, 1)
    rig.reader.env.are_buffers_tight = lambda: False
    while rig.reader.turn():
        pass
    assert long.answered == 1


def test_a_crowd_that_reads_is_closed_before_a_client_that_holds_little() -> None:
    async def scenario(rig: Rig) -> None:
        small = await rig.connect("coord", masked_binary_frame(get(b"k"))[:-1])
        for _ in range(7):
            await rig.read(*await rig.ask("coord"), 100 * KIB)
        assert rig.log.of("client.connection.evicted")
        assert rig.count_open([small]) == 1

    play(scenario)


def test_an_evicted_connection_does_not_keep_a_message_that_waits_for_its_turn() -> None:
    async def scenario(rig: Rig) -> None:
        await rig.connect("coord", b"")
        await wait_all_tasks_blocked()
        turns = intake._TURNS.get()
        assert turns is not None
        async with turns.large_lock:
            crowd = [await rig.connect("coord", masked_binary_frame(bytes(500 * KIB))) for _ in range(20)]
            assert turns.large_lock.statistics().tasks_waiting == rig.count_open(crowd) < 20
            assert rig.listener.connections == 1 + rig.count_open(crowd)

    play(scenario)
