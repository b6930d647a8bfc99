"""The calls of etcd's JSON gateway, whatever carries them: HTTP/1.1, a WebSocket or HTTP/2.

A subclass reads requests, and gives each a `Response`. Together they have the interface of `Http2Server`, so the same
code serves gRPC and JSON.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from email.utils import formatdate
from typing import Final, Protocol

import orjson
from attrs import define, field

from coord.etcd.encoding.json import ObjectSplitter
from coord.etcd.json_paths import method_of
from coord.etcd.services.handler_table import HANDLERS
from coord.etcd.status import INVALID_ARGUMENT, NOT_FOUND, RESOURCE_EXHAUSTED, UNIMPLEMENTED
from coord.transport.http import HttpRequest
from coord.transport.http2.events import Called, Cancelled, Event, HalfClosed, Message, TooLarge
from coord.transport.http2.request_headers import timeout_ms_of
from coord.transport.http2.response_headers import DEBUG_INFO

Headers = Sequence[tuple[str, str]]

_JSON: Final = "application/json"
_METADATA: Final = "grpc-metadata-"
_CLIENT_STREAMING: Final = frozenset(path for path, handler in HANDLERS.items() if handler.is_client_streaming)
"""Calls whose body can have several messages, and which are answered before the body ends."""
_HTTP_STATUS: Final[Mapping[int, int]] = {
    **dict.fromkeys((3, 9, 11), 400),
    1: 499,
    4: 504,
    5: 404,
    6: 409,
    7: 403,
    8: 429,
    10: 409,
    12: 501,
    14: 503,
    16: 401,
}
"""By gRPC status. The others are errors of the server."""
_CORS_HEADERS: Final = (
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS"),
    ("Access-Control-Allow-Headers", "accept, content-type, authorization, grpc-timeout"),
)


class Response(Protocol):
    """Carries the answer to one request."""

    def begin(self, status: int, headers: Headers, size_bytes: int | None) -> None:
        """Send the head. The size of a streamed body is not known."""

    def write(self, data: bytes) -> None:
        """Send a part of the body. Each message of a stream ends a part, with a newline."""

    def end(self) -> None:
        """Note that the body is whole."""

    def abort(self) -> None:
        """Read no more of the request. If the body is not whole, see that no client takes it for whole."""


def headers_of(content_type: str, origin: str = "") -> list[tuple[str, str]]:
    """Return the headers that each answer has."""
    headers = [("Date", formatdate(usegmt=True)), ("Content-Type", content_type)]
    if content_type == _JSON:
        headers.append(("Grpc-Metadata-Content-Type", "application/grpc"))
    if origin:
        headers += [("Access-Control-Allow-Origin", origin), ("Vary", "Origin")]
    return headers


def respond(response: Response, status: int, headers: Headers, body: bytes) -> None:
    """Send a whole answer."""
    response.begin(status, headers, len(body))
    response.write(body)
    response.end()


@define
class _Call:
    """A call that waits for its answer, or for the rest of it."""

    response: Response
    origin: str
    splitter: ObjectSplitter | None = None
    """The incomplete body of a call with several messages."""
    body: bytearray = field(factory=bytearray)
    has_message: bool = False
    is_half_closed: bool = False
    has_begun: bool = False
    is_in_message: bool = False

    @property
    def incomplete_bytes(self) -> int:
        """The size of the message that has begun to arrive."""
        return len(self.body) if self.splitter is None else len(self.splitter)


class JsonGateway(ABC):
    """The calls of one connection. See `Http2Server` for the methods."""

    needs_size = False

    def __init__(self, message_bytes_max: int) -> None:
        self.message_bytes_max = message_bytes_max * 4 // 3
        """Keys and values are in base64 here, and what fits into gRPC must fit too."""
        self._calls: dict[int, _Call] = {}
        self._events: list[Event] = []
        self._incomplete_bytes = 0

    # ---- the connection

    @abstractmethod
    def receive(self, data: bytes) -> list[Event]:
        """Return the events in `data`. If it is empty, return those of earlier data."""

    @abstractmethod
    def is_slow(self, stream: int, unwritten_bytes: int) -> bool: ...

    buffered_bytes = 0
    can_send = False
    """Nothing is held back here."""

    def data_to_send(self, with_waiting: bool = True) -> list[bytes]:
        return []

    def go_away(self, reason: str) -> None:
        return

    @property
    def needs_tick(self) -> bool:
        return False

    def tick(self) -> bool:
        return False

    @property
    def has_more(self) -> bool:
        return bool(self._events)

    @property
    def incomplete_bytes(self) -> int:
        return self._incomplete_bytes

    def close(self) -> None:
        self._calls.clear()
        self._incomplete_bytes = 0

    # ---- from the client

    def _begin_call(self, stream: int, request: HttpRequest, response: Response) -> None:
        self._calls[stream] = call = _Call(response, request.headers.get("origin", ""))
        path = method_of(request.path)
        timeout = request.headers.get("grpc-timeout", "0S")
        if request.method == "OPTIONS":
            self._drop(stream)
            respond(response, 200, [*headers_of("text/plain", call.origin), *_CORS_HEADERS], b"")
        elif path is None:
            self.finish(stream, NOT_FOUND, "Not Found")
        elif request.method != "POST":
            self.finish(stream, UNIMPLEMENTED, "Method Not Allowed")
        elif (timeout_ms := timeout_ms_of(timeout)) is None:
            self.finish(stream, INVALID_ARGUMENT, f"invalid grpc-timeout: {timeout}")
        else:
            if path in _CLIENT_STREAMING:
                call.splitter = ObjectSplitter()
            metadata = {name.removeprefix(_METADATA): value for name, value in request.headers.items()}
            # As in etcd's gateway, 0 stands for no timeout.
            self._events.append(Called(stream, path, metadata, timeout_ms or None, _JSON))

    def _on_body(self, stream: int, data: bytes) -> None:
        call = self._calls.get(stream)
        if call is None or call.is_half_closed:
            return
        self._incomplete_bytes -= call.incomplete_bytes
        if call.splitter is None:
            call.body += data
        else:
            for message in call.splitter.feed(data):
                self._emit(stream, call, message)
        self._incomplete_bytes += (size := call.incomplete_bytes)
        if size > self.message_bytes_max:
            text = f"grpc: received message larger than max ({size} vs. {self.message_bytes_max})"
            self.finish(stream, RESOURCE_EXHAUSTED, text)
            self._events += TooLarge(stream), Cancelled(stream)
            call.response.abort()

    def _on_body_end(self, stream: int, *, can_go_on: bool = False) -> None:
        """Take what has arrived for a whole message. If it `can_go_on`, a call with several messages stays open."""
        call = self._calls.get(stream)
        if call is None or call.is_half_closed:
            return
        self._incomplete_bytes -= call.incomplete_bytes
        rest = bytes(call.body) if call.splitter is None else call.splitter.rest()
        call.is_half_closed = call.splitter is None or not can_go_on
        call.splitter = ObjectSplitter()
        call.body = bytearray()
        if rest or (call.is_half_closed and not call.has_message):
            self._emit(stream, call, rest or b"{}")
        if call.is_half_closed:
            self._events.append(HalfClosed(stream))

    def _emit(self, stream: int, call: _Call, message: bytes) -> None:
        call.has_message = True
        self._events.append(Message(stream, message))

    def _drop(self, stream: int) -> _Call | None:
        if (call := self._calls.pop(stream, None)) is not None:
            self._incomplete_bytes -= call.incomplete_bytes
        return call

    # ---- to the client

    def is_open(self, stream: int) -> bool:
        return stream in self._calls

    def answer(self, stream: int, message: bytes) -> None:
        if (call := self._drop(stream)) is not None:
            respond(call.response, 200, headers_of(_JSON, call.origin), message)

    def send(self, stream: int, *messages: bytes) -> None:
        if (call := self._calls.get(stream)) is not None:
            _begin_stream(call)
            for message in messages:
                call.response.write(b'{"result":' + message + b"}\n")

    def begin_message(self, stream: int, size_bytes: int, *, is_answer: bool) -> None:
        if (call := self._calls.get(stream)) is not None:
            _begin_stream(call)
            call.is_in_message = True
            self.send_part(stream, b"" if is_answer else b'{"result":')

    def send_part(self, stream: int, part: bytes) -> None:
        if part and (call := self._calls.get(stream)) is not None:
            call.response.write(part)

    def end_message(self, stream: int, *, is_answer: bool) -> None:
        if (call := self._calls.get(stream)) is not None:
            call.is_in_message = False
            if is_answer:
                self.finish(stream)
            else:
                call.response.write(b"}\n")

    def finish(self, stream: int, status: int = 0, text: str = "", explanation: str = "") -> None:
        """See `Http2Server`. An error has the fields of both old and new gateways."""
        if (call := self._drop(stream)) is None:
            return
        if call.is_in_message:
            call.response.abort()
            return
        http_status = _HTTP_STATUS.get(status, 500)
        details = {"details": [{"@type": DEBUG_INFO, "detail": explanation}]} if explanation else {}
        if status and not call.has_begun:
            page = {"error": text, "code": status, "message": text, **details}
            respond(call.response, http_status, headers_of(_JSON, call.origin), orjson.dumps(page))
            return
        _begin_stream(call)
        if status:
            error = {"grpc_code": status, "http_code": http_status, "code": status, "message": text, **details}
            call.response.write(orjson.dumps({"error": error}) + b"\n")
        call.response.end()


def _begin_stream(call: _Call) -> None:
    if not call.has_begun:
        call.has_begun = True
        call.response.begin(200, headers_of(_JSON, call.origin), None)
