"""The server's side of an HTTP/1.1 connection with etcd's JSON gateway, without a socket.

It has the interface of `Http2Server`, with one stream at a time. So the same code serves both.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from email.utils import formatdate
from http import HTTPStatus
from typing import Final

import h11
import orjson

from coord.etcd.encoding.json import ObjectSplitter
from coord.etcd.json_paths import method_of
from coord.etcd.services.handler_table import HANDLERS
from coord.etcd.status import NOT_FOUND, RESOURCE_EXHAUSTED, UNIMPLEMENTED
from coord.limits import HTTP_HEAD_BYTES_MAX, SEND_BUFFER_HIGH_BYTES
from coord.transport.http import HttpRequest, HttpResponse, RefusedError, request_of
from coord.transport.http2.events import Called, Ended, Event, HalfClosed, Message
from coord.transport.http2.response_headers import DEBUG_INFO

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
_PHRASES: Final = {int(status): status.phrase.encode() for status in HTTPStatus}
_CORS_HEADERS: Final = [
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS"),
    ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
]


class JsonServer:
    """One connection. `plain` answers requests that are not for the gateway, and returns None for the others."""

    needs_size = False
    buffered_bytes = 0
    can_send = False
    """Nothing is held back here."""

    def __init__(self, message_bytes_max: int, plain: Callable[[HttpRequest], HttpResponse | None]) -> None:
        self._message_bytes_max = message_bytes_max
        self._plain = plain
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=HTTP_HEAD_BYTES_MAX)
        self._events: list[Event] = []
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._stream = 0
        self._is_open = False
        """The stream waits for its answer, or for the rest of it."""
        self._has_begun = False
        self._is_in_message = False
        self._is_closed = False
        self._is_head = False
        self._is_next_waiting = False
        self._origin = ""
        self._splitter: ObjectSplitter | None = None
        """The incomplete body of a call with several messages."""
        self._body = bytearray()
        self._has_message = False

    # ---- from the client

    def receive(self, data: bytes) -> list[Event]:
        """Return the events in `data`. If it is empty, return those of earlier data."""
        try:
            if data and not self._is_closed:
                self._http.receive_data(data)
            while not self._is_closed:
                event = self._http.next_event()
                if event is h11.NEED_DATA or event is h11.PAUSED:
                    break
                if isinstance(event, h11.Request):
                    self._begin(event)
                elif isinstance(event, h11.Data) and self._is_open:
                    self._on_body(bytes(event.data))
                elif isinstance(event, h11.EndOfMessage):
                    self._on_end()
            if self._is_open and self._http.they_are_waiting_for_100_continue:
                self._write(h11.InformationalResponse(status_code=100, headers=[], reason=b"Continue"))
        except h11.RemoteProtocolError as error:
            self._respond(error.error_status_hint, f"not an HTTP request: {error}\n".encode(), "text/plain")
            self._end()
        self._is_next_waiting = False
        events, self._events = self._events, []
        return events

    @property
    def has_more(self) -> bool:
        """Return True if the next request has arrived, or the connection has ended, after the last answer."""
        # Unread data alone would not do: half a head stays unread, and the caller would ask forever.
        return bool(self._events) or self._is_next_waiting

    @property
    def is_full(self) -> bool:
        """Return True if further requests wait for the answer to this one. Then `receive` would only pile them up."""
        return not self._is_closed and len(self._http.trailing_data[0]) > HTTP_HEAD_BYTES_MAX

    @property
    def is_busy(self) -> bool:
        """Return True if the client waits for an answer."""
        return self._is_open

    @property
    def incomplete_bytes(self) -> int:
        """The size of the message that has begun to arrive."""
        return len(self._body) if self._splitter is None else len(self._splitter)

    def close(self) -> None:
        """Free the buffers."""
        self._splitter, self._body, self._is_closed = None, bytearray(), True

    def _begin(self, event: h11.Request) -> None:
        self._stream += 1
        self._is_open, self._has_begun, self._has_message = True, False, False
        self._origin, self._is_head = "", event.method == b"HEAD"
        try:
            request = request_of(event)
            page = self._plain(request)
        except RefusedError as error:
            page = error.response
        if page is not None:
            # As in `http.Router`: a health check that met a connection just being closed would take the node for dead.
            self._respond(page.status, page.body, page.content_type, (*page.headers, ("Connection", "close")))
            return
        self._origin = request.headers.get("origin", "")
        path = method_of(request.path)
        if request.method == "OPTIONS":
            self._respond(200, b"", "text/plain", tuple(_CORS_HEADERS))
        elif path is None:
            self.finish(self._stream, NOT_FOUND, "Not Found")
        elif request.method != "POST":
            self.finish(self._stream, UNIMPLEMENTED, "Method Not Allowed")
        else:
            if path in _CLIENT_STREAMING:
                self._splitter = ObjectSplitter()
            metadata = {name.removeprefix(_METADATA): value for name, value in request.headers.items()}
            self._events.append(Called(self._stream, path, metadata, None, "application/json"))

    def _on_body(self, data: bytes) -> None:
        if self._splitter is not None:
            for message in self._splitter.feed(data):
                self._emit(message)
        else:
            self._body += data
        if (size := self.incomplete_bytes) > self._message_bytes_max:
            text = f"grpc: received message larger than max ({size} vs. {self._message_bytes_max})"
            self.finish(self._stream, RESOURCE_EXHAUSTED, text)
            self._end()

    def _on_end(self) -> None:
        rest = bytes(self._body) if self._splitter is None else self._splitter.rest()
        self._splitter, self._body = None, bytearray()
        if not self._is_open:
            self._next()
            return
        if rest or not self._has_message:
            self._emit(rest or b"{}")
        self._events.append(HalfClosed(self._stream))

    def _emit(self, message: bytes) -> None:
        self._has_message = True
        self._events.append(Message(self._stream, message))

    # ---- to the client

    def answer(self, stream: int, message: bytes) -> None:
        if self.is_open(stream):
            self._respond(200, message, "application/json")

    def send(self, stream: int, *messages: bytes) -> None:
        if self.is_open(stream):
            self._begin_stream()
            for message in messages:
                self._write(h11.Data(data=b'{"result":' + message + b"}\n"))

    def begin_message(self, stream: int, size_bytes: int, *, is_answer: bool) -> None:
        if self.is_open(stream):
            self._begin_stream()
            self._is_in_message = True
            self.send_part(stream, b"" if is_answer else b'{"result":')

    def send_part(self, stream: int, part: bytes) -> None:
        if part and self.is_open(stream):
            self._write(h11.Data(data=part))

    def end_message(self, stream: int, *, is_answer: bool) -> None:
        if self.is_open(stream):
            self._is_in_message = False
            if is_answer:
                self.finish(stream)
            else:
                self.send_part(stream, b"}\n")

    def finish(self, stream: int, status: int = 0, text: str = "", explanation: str = "") -> None:
        """See `Http2Server`. An error has the fields of both old and new gateways."""
        if not self.is_open(stream):
            return
        if self._is_in_message:
            # Without its last chunk, no client takes the answer for whole.
            self._end()
            return
        http_status = _HTTP_STATUS.get(status, 500)
        details = {"details": [{"@type": DEBUG_INFO, "detail": explanation}]} if explanation else {}
        if status and not self._has_begun:
            page = {"error": text, "code": status, "message": text, **details}
            self._respond(http_status, orjson.dumps(page), "application/json")
            return
        self._begin_stream()
        if status:
            error = {"grpc_code": status, "http_code": http_status, "code": status, "message": text, **details}
            self._write(h11.Data(data=orjson.dumps({"error": error}) + b"\n"))
        self._write(h11.EndOfMessage())
        self._close_stream()

    def go_away(self, reason: str) -> None:
        """See `Http2Server`. An open call is answered first."""
        if not self._is_open:
            self._end()

    def tick(self) -> None:
        """See `Http2Server`."""

    def data_to_send(self, with_waiting: bool = True) -> list[bytes]:
        out, self._out, self._out_bytes = self._out, [], 0
        return [b"".join(out)] if out else []

    def is_slow(self, stream: int, unwritten_bytes: int) -> bool:
        return unwritten_bytes + self._out_bytes > SEND_BUFFER_HIGH_BYTES

    def is_open(self, stream: int) -> bool:
        return stream == self._stream and self._is_open and not self._is_closed

    def _begin_stream(self) -> None:
        if not self._has_begun:
            self._has_begun = True
            headers = [*self._headers("application/json"), ("Transfer-Encoding", "chunked")]
            self._write(h11.Response(status_code=200, headers=headers, reason=b"OK"))

    def _respond(self, status: int, body: bytes, content_type: str, more: tuple[tuple[str, str], ...] = ()) -> None:
        if self._http.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            return  # the answer has begun already, so only closing is left
        headers = [*self._headers(content_type), ("Content-Length", str(len(body))), *more]
        self._write(h11.Response(status_code=status, headers=headers, reason=_PHRASES.get(status, b"")))
        if not self._is_head:
            self._write(h11.Data(data=body))
        self._write(h11.EndOfMessage())
        self._close_stream()

    def _headers(self, content_type: str) -> list[tuple[str, str]]:
        headers = [("Date", formatdate(usegmt=True)), ("Content-Type", content_type)]
        if content_type == "application/json":
            headers.append(("Grpc-Metadata-Content-Type", "application/grpc"))
        if self._origin:
            headers += [("Access-Control-Allow-Origin", self._origin), ("Vary", "Origin")]
        return headers

    def _write(self, event: h11.Event) -> None:
        data = self._http.send(event) or b""
        self._out.append(data)
        self._out_bytes += len(data)

    def _close_stream(self) -> None:
        self._is_open = False
        self._next()

    def _next(self) -> None:
        """Get ready for the next request, after the last one is read and answered."""
        if self._http.our_state is h11.DONE and self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
            self._is_head, self._is_next_waiting = False, bool(self._http.trailing_data[0])
        elif self._http.our_state in (h11.MUST_CLOSE, h11.CLOSED):
            self._end()

    def _end(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._events.append(Ended(""))
