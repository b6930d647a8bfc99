"""A gRPC client in memory, built on the package `h2`, and hand-made frames."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    PingAckReceived,
    ResponseReceived,
    StreamEnded,
    StreamReset,
    TrailersReceived,
)
from h2.events import Event as H2Event

from coord.transport.http2 import PREFACE, Called, Event, Http2Server
from coord.transport.http2.frames import HEADERS, SETTINGS, frame

HEADERS_OF_CALL = {
    ":method": "POST",
    ":scheme": "http",
    ":path": "/etcdserverpb.KV/Put",
    ":authority": "node:2379",
    "content-type": "application/grpc",
    "te": "trailers",
}


def prefixed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4, "big") + message


class Answer:
    """What the client got on one stream."""

    def __init__(self) -> None:
        self.headers: dict[str, str] = {}
        self.data = b""
        self.is_ended = False
        self.reset_code: int | None = None

    @property
    def status(self) -> tuple[str, str]:
        return self.headers["grpc-status"], self.headers.get("grpc-message", "")


class Client:
    """A client and its server. `exchange` carries bytes between them until both are silent."""

    def __init__(self, server: Http2Server | None = None, reads: bool = True, connects: bool = True) -> None:
        self.server = server or Http2Server()
        self.machine = H2Connection(H2Configuration(header_encoding="utf-8"))
        self.machine.initiate_connection()
        self.answers: defaultdict[int, Answer] = defaultdict(Answer)
        self.events: list[Event] = []
        self.reads = reads
        """Whether the client acknowledges what it receives, so that the server may send more."""
        self.goaway: tuple[int, str] | None = None
        self.pongs = 0
        if connects:
            self.exchange()

    def call(self, *messages: bytes, end: bool = True, **headers: str) -> int:
        """Begin a call. Underscores in header names stand for hyphens."""
        stream = self.machine.get_next_available_stream_id()
        fields = HEADERS_OF_CALL | {name.replace("_", "-"): value for name, value in headers.items()}
        self.machine.send_headers(stream, list(fields.items()), end_stream=end and not messages)
        for message in messages:
            self.send(stream, prefixed(message), end=end and message is messages[-1])
        return stream

    def send(self, stream: int, data: bytes, end: bool = False) -> None:
        for at in range(0, len(data) or 1, 16_384):
            part = data[at : at + 16_384]
            self.machine.send_data(stream, part, end_stream=end and at + len(part) >= len(data))

    def exchange(self) -> list[Event]:
        """Carry bytes until both sides are silent. Return the server's events."""
        events = []
        while data := self.machine.data_to_send():
            events += self.server.receive(data)
            self.read()
        self.read()
        self.events += events
        return events

    def read(self) -> None:
        for chunk in iter(lambda: b"".join(self.server.data_to_send()), b""):
            for event in self.machine.receive_data(chunk):
                self.on_event(event)

    def on_event(self, event: H2Event) -> None:
        match event:
            case ResponseReceived(stream_id=stream) | TrailersReceived(stream_id=stream):
                assert event.headers is not None
                self.answers[stream].headers |= dict(event.headers)  # type: ignore[arg-type]
            case DataReceived(stream_id=stream):
                self.answers[stream].data += event.data or b""
                if self.reads and event.flow_controlled_length:
                    self.machine.acknowledge_received_data(event.flow_controlled_length, stream)
            case StreamEnded(stream_id=stream):
                self.answers[stream].is_ended = True
            case StreamReset(stream_id=stream):
                self.answers[stream].reset_code = int(event.error_code)
            case ConnectionTerminated():
                self.goaway = int(event.error_code or 0), (event.additional_data or b"").decode()
            case PingAckReceived():
                self.pongs += 1


def greeted(server: Http2Server) -> Http2Server:
    """Return the server after it has received a client's preface and settings."""
    assert not server.receive(PREFACE + frame(SETTINGS, 0, 0))
    server.data_to_send()
    return server


def literal(fields: Iterable[tuple[str, str]]) -> bytes:
    """A header block that neither uses nor changes the HPACK table."""
    block = b""
    for name, value in fields:
        assert len(name) < 127
        assert len(value) < 127
        block += b"\0" + bytes((len(name),)) + name.encode() + bytes((len(value),)) + value.encode()
    return block


CALL = literal(HEADERS_OF_CALL.items())


def call_frame(stream: int, flags: int = 4, block: bytes = CALL) -> bytes:
    return frame(HEADERS, flags, stream, block)


def called(events: Iterable[Event]) -> list[Called]:
    return [event for event in events if isinstance(event, Called)]
