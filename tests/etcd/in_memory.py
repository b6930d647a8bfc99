"""Clients of etcd's API without sockets, for a node in virtual time. A test says what they read."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import h11
import trio
from h2.events import DataReceived
from h2.events import Event as H2Event

from coord.etcd.connection import JsonConnection
from coord.etcd.encoding.json import JsonEncoding
from coord.etcd.encoding.protobuf import ProtobufEncoding, read, write
from coord.etcd.http2_connection import Http2Connection
from coord.etcd.json_paths import is_api
from coord.etcd.json_server import JsonServer
from coord.etcd.open_calls import add_grpc_methods
from coord.limits import MIB
from coord.node.node import Node
from coord.observe.metrics import Metrics
from coord.transport.http import HttpRequest, HttpResponse
from coord.transport.link import CLOSE_NORMAL, LinkClosed, LinkEnd
from tests.transport.http2.helpers import Client, prefixed

WATCH = "/etcdserverpb.Watch/Watch"


class Socket:
    """The node's link. Its buffer is emptied only when the client reads."""

    peer = "client:1"
    budget = None

    def __init__(self) -> None:
        self.closed: LinkClosed | None = None
        self.each_tick: Callable[[], None] = lambda: None
        self._handle: Callable[[list[bytes]], None] | None = None
        self._unread: list[bytes] = []
        self._raised: Exception | None = None
        self.most_bytes = 0
        self._out = bytearray()
        self._changed = trio.lowlevel.ParkingLot()

    @property
    def buffered_bytes(self) -> int:
        return len(self._out)

    def send_many(self, messages: list[bytes]) -> None:
        self._out += b"".join(messages)
        self.most_bytes = max(self.most_bytes, len(self._out))

    def plain(self, request: HttpRequest) -> HttpResponse | None:
        """Each page names its request."""
        text = f"{request.headers['host']} {request.path} {request.query}"
        return None if is_api(request.path) else HttpResponse(200, text.encode())

    def wake(self) -> None: ...

    def count_waiting(self, size_bytes: int) -> None: ...

    def read(self) -> bytes:
        data = bytes(self._out)
        self._out = bytearray()
        self._changed.unpark_all()
        return data

    def take(self, chunks: list[bytes]) -> None:
        """Pass bytes of the client on. As with a real link, they wait while the connection finishes earlier ones."""
        self._unread += chunks
        if self._handle is not None and self._unread:
            chunks, self._unread = self._unread, []
            try:
                self._handle(chunks)
            except Exception as error:
                self._handle = None
                self._raised = error
                self._changed.unpark_all()

    async def deliver(self, handle: Callable[[list[bytes]], None], pause_bytes: int) -> LinkClosed:
        self._handle = handle
        self._raised = None
        self.take([])
        while self.closed is None:
            if self._raised is not None:
                raise self._raised
            await self._changed.park()
        return self.closed

    async def wait_drained(self, to_bytes: int) -> None:
        await trio.lowlevel.checkpoint()
        while len(self._out) > to_bytes and self.closed is None:
            await self._changed.park()
        if self.closed is not None:
            raise self.closed

    def close(self, code: int = CLOSE_NORMAL, reason: str = "") -> None:
        self.closed = LinkClosed(code, reason, LinkEnd.LOCAL)
        self._changed.unpark_all()


class GrpcClient(Client):
    """Reads its socket at each `exchange`, and renews the windows of all streams but those in `unread`."""

    def __init__(self, node: Node) -> None:
        self.socket: Any = Socket()
        self.unread: set[int] = set()
        super().__init__(reads=False)
        self.metrics = Metrics()
        add_grpc_methods(self.metrics)
        self.connection = Http2Connection(
            self.socket, node.service, self.server, ProtobufEncoding(node.service), self.metrics
        )
        self.machine.increment_flow_control_window(2**30)
        trio.lowlevel.spawn_system_task(self.connection.serve)

    def exchange(self) -> Any:
        """The node's connection carries the bytes: see `run`."""

    async def run(self, seconds: float = 0.5) -> None:
        for _ in range(int(seconds * 50)):
            await trio.sleep(0.02)
            self.socket.take([self.machine.data_to_send()])
            while data := self.socket.read():
                for event in self.machine.receive_data(data):
                    self.on_event(event)
                self.socket.take([self.machine.data_to_send()])

    def on_event(self, event: H2Event) -> None:
        super().on_event(event)
        if isinstance(event, DataReceived) and event.stream_id not in self.unread and event.flow_controlled_length:
            self.machine.acknowledge_received_data(event.flow_controlled_length, event.stream_id)

    def open(self, path: str, name: str, *fields: Any, end: bool = False) -> int:
        return self.call(write(name, fields), end=end, **{":path": path})

    def request(self, method: str, target: str, body: bytes = b"", *, end: bool = True, **headers: str) -> int:
        """Begin a request that is no gRPC call."""
        stream = self.call(end=False, **{":method": method, ":path": target}, content_type="text/plain", **headers)
        self.send(stream, body, end)
        return stream

    def watch(self, key: bytes, range_end: bytes = b"", start: int = 0, *, on: int = 0, fragment: bool = False) -> int:
        """Create a watch with `prev_kv`, on a new stream or `on` an open one. Return the stream."""
        create = [key, range_end, start, True, [], True, 0, fragment]
        if not on:
            return self.open(WATCH, "WatchRequest", create)
        self.ask(on, create)
        return on

    def ask(self, stream: int, *request: Any) -> None:
        self.send(stream, prefixed(write("WatchRequest", request)))

    def messages(self, stream: int, name: str = "WatchResponse") -> list[Any]:
        """Return the messages that have arrived whole."""
        data = self.answers[stream].data
        place = 0
        found = []
        while (end := place + 5 + int.from_bytes(data[place + 1 : place + 5], "big")) <= len(data):
            found.append(read(name, data[place + 5 : end]))
            place = end
        return found


class JsonClient:
    """One call over HTTP/1.1."""

    def __init__(self, node: Node) -> None:
        self.socket: Any = Socket()
        self.body = bytearray()
        self._http = h11.Connection(h11.CLIENT)
        connection = JsonConnection(
            self.socket, node.service, JsonServer(MIB, lambda _: None), JsonEncoding(node.service), Metrics()
        )
        trio.lowlevel.spawn_system_task(connection.serve)

    async def post(self, path: str, *messages: Any, end: bool = False) -> None:
        """Begin the call, or send more messages on it."""
        await trio.sleep(0.01)
        events: list[h11.Event] = [h11.Data(data=json.dumps(message).encode()) for message in messages]
        if self._http.our_state is h11.IDLE:
            headers = [("Host", "node"), ("Transfer-Encoding", "chunked")]
            events.insert(0, h11.Request(method="POST", target=path, headers=headers))
        if end:
            events.append(h11.EndOfMessage())
        self.socket.take([self._http.send(event) for event in events])

    async def run(self, seconds: float = 0.5) -> None:
        for _ in range(int(seconds * 50)):
            await trio.sleep(0.02)
            if data := self.socket.read():
                self._http.receive_data(data)
            while (event := self._http.next_event()) is not h11.NEED_DATA:
                if isinstance(event, h11.Data):
                    self.body += event.data

    def messages(self) -> list[Any]:
        return [json.loads(line)["result"] for line in self.body.split(b"\n")[:-1]]
