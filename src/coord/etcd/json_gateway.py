"""The transport-independent part of etcd's JSON gateway, for HTTP/1.1, WebSockets and HTTP/2.

A subclass of `JsonGateway` parses requests, and supplies a `Response` object for each. `JsonGateway` presents them
through the same interface as `Http2Server`, so the same code serves gRPC and JSON.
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
"""The gRPC paths of client-streaming calls. Their request body can have several messages, and responses start before
the body ends."""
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
"""Maps gRPC status codes to HTTP status codes. Codes that are not listed become 500."""
_CORS_HEADERS: Final = (
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS"),
    ("Access-Control-Allow-Headers", "accept, content-type, authorization, grpc-timeout"),
)


class Response(Protocol):
    """Writes the response to one JSON gateway request, over HTTP/1.1, a WebSocket or HTTP/2."""

    def begin(self, status: int, headers: Headers, size_bytes: int | None) -> None:
        """Send the status and headers. `size_bytes` is None for a streamed body, whose size is not known."""

    def write(self, data: bytes) -> None:
        """Send part of the body. In a streamed response, the last part of each message ends with a newline."""

    def end(self) -> None:
        """Finish the response, after its whole body was written."""

    def abort(self) -> None:
        """Stop reading the request. Break off an unfinished response so that the client sees it is incomplete."""


def headers_of(content_type: str, origin: str = "") -> list[tuple[str, str]]:
    """Return the headers that every gateway response has, including the CORS header if there is an `origin`."""
    headers = [("Date", formatdate(usegmt=True)), ("Content-Type", content_type)]
    if content_type == _JSON:
        headers.append(("Grpc-Metadata-Content-Type", "application/grpc"))
    if origin:
        headers += [("Access-Control-Allow-Origin", origin), ("Vary", "Origin")]
    return headers


def respond(response: Response, status: int, headers: Headers, body: bytes) -> None:
    """Send a complete response: the status, the headers and the whole body."""
    response.begin(status, headers, len(body))
    response.write(body)
    response.end()


@define
class _Call:
    """The state of a JSON gateway call whose response has not been completely sent yet."""

    response: Response
    origin: str
    splitter: ObjectSplitter | None = None
    """Buffers the body of a client-streaming call and splits it into JSON objects. Other calls collect their body in
    `body`."""
    body: bytearray = field(factory=bytearray)
    has_message: bool = False
    is_half_closed: bool = False
    has_begun: bool = False
    is_in_message: bool = False

    @property
    def incomplete_bytes(self) -> int:
        """The number of bytes buffered for a request message that has only partly arrived."""
        return len(self.body) if self.splitter is None else len(self.splitter)


class JsonGateway(ABC):
    """The JSON gateway calls of one connection. Its methods mirror those of `Http2Server`, which documents them."""

    needs_size = False

    def __init__(self, message_bytes_max: int) -> None:
        self.message_bytes_max = message_bytes_max * 4 // 3
        """The size limit is a third higher than for gRPC, because JSON has keys and values in base64, and any request
        that fits over gRPC must fit here too."""
        self._calls: dict[int, _Call] = {}
        self._events: list[Event] = []
        self._incomplete_bytes = 0

    # ---- the connection

    @abstractmethod
    def receive(self, data: bytes) -> list[Event]:
        """Process received bytes, and return the resulting events. Pass empty `data` to fetch pending events."""

    @abstractmethod
    def is_slow(self, stream: int, unwritten_bytes: int) -> bool: ...

    buffered_bytes = 0
    can_send = False
    """Always False, because this class holds back no output for flow control."""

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
            # As in etcd's gateway, a `grpc-timeout` of 0 means no timeout.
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
        """Handle the end of a request body, and emit the bytes buffered so far as one message.

        With `can_go_on`, only a WebSocket message has ended, so a client-streaming call stays open for more.
        """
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
                call.response.write(b"".join((b'{"result":', message, b"}\n")))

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
        """End a call with a gRPC status. An error body has the fields that old and new etcd gateways send."""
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
