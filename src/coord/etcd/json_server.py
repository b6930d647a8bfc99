"""The server's side of an HTTP/1.1 connection with etcd's JSON gateway, without a socket.

It has one call at a time. A request can turn the connection into a WebSocket, which then carries its last call. Only
so can a browser add and cancel watches on one stream: it reads no answer before its request has ended.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import Final

import h11
from attrs import evolve

from coord.etcd.json_gateway import Headers, JsonGateway, headers_of, respond
from coord.etcd.json_paths import method_of
from coord.limits import HTTP_HEAD_BYTES_MAX, SEND_BUFFER_HIGH_BYTES
from coord.transport.http import (
    AnswerPlain,
    HttpRequest,
    RefusedError,
    check_handshake,
    handshake_answer,
    is_upgrade,
    request_of,
)
from coord.transport.http2.events import Ended, Event, TooLarge
from coord.transport.websocket.response import WebSocketResponse

_PHRASES: Final = {int(status): status.phrase.encode() for status in HTTPStatus}
_BEARER: Final = "Bearer"
_COOKIE: Final = re.compile(r'(?:^|[;,] *)token="?([^;,"]+)')


def _accept(request: HttpRequest) -> tuple[HttpRequest, bytes]:
    """Return the call that a handshake begins, and the answer to the handshake. Raises `RefusedError`.

    Browsers cannot set headers here. So a token may come in the cookie `token`, or as subprotocols `Bearer, TOKEN`.
    """
    check_handshake(request)
    headers = dict(request.headers)
    subprotocol, _, token = headers.get("sec-websocket-protocol", "").partition(",")
    is_bearer = subprotocol.strip() == _BEARER
    if is_bearer:
        # A subprotocol cannot hold the `=` of base64.
        headers["authorization"] = ".".join(part + "=" * (-len(part) % 4) for part in token.strip().split("."))
    elif cookie := _COOKIE.search(headers.get("cookie", "")):
        headers.setdefault("authorization", cookie[1])
    answer = handshake_answer(headers["sec-websocket-key"], _BEARER if is_bearer else "")
    return evolve(request, method="POST", headers=headers), answer


class JsonServer(JsonGateway):
    """One connection, and the `Response` to its current request. `plain` answers requests that are no calls."""

    def __init__(self, message_bytes_max: int, plain: AnswerPlain) -> None:
        super().__init__(message_bytes_max)
        self._plain = plain
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=HTTP_HEAD_BYTES_MAX)
        self._websocket: WebSocketResponse | None = None
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._stream = 0
        self._is_closed = False
        self._is_head = False
        self._is_next_waiting = False

    # ---- from the client

    def receive(self, data: bytes) -> list[Event]:
        if self._websocket is not None:
            self._read_websocket(self._websocket, data)
        elif not self._is_closed:
            self._read_http(data)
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
        is_http = not self._is_closed and self._websocket is None
        return is_http and len(self._http.trailing_data[0]) > HTTP_HEAD_BYTES_MAX

    @property
    def is_busy(self) -> bool:
        """Return True if the client waits for an answer."""
        return bool(self._calls)

    @property
    def incomplete_bytes(self) -> int:
        return self._incomplete_bytes + (0 if self._websocket is None else self._websocket.incomplete_bytes)

    def close(self) -> None:
        super().close()
        self._websocket = None
        self._is_closed = True

    def _read_http(self, data: bytes) -> None:
        try:
            if data:
                self._http.receive_data(data)
            while not self._is_closed and self._websocket is None:
                event = self._http.next_event()
                if event is h11.NEED_DATA or event is h11.PAUSED:
                    break
                if isinstance(event, h11.Request):
                    self._on_request(event)
                elif isinstance(event, h11.Data):
                    self._on_body(self._stream, bytes(event.data))
                elif isinstance(event, h11.EndOfMessage):
                    self._on_body_end(self._stream)
                    self._next()
            if self._calls and self._websocket is None and self._http.they_are_waiting_for_100_continue:
                self._send(h11.InformationalResponse(status_code=100, headers=[], reason=b"Continue"))
        except h11.RemoteProtocolError as error:
            # If the answer has begun already, only closing is left.
            if self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
                text = f"not an HTTP request: {error}\n"
                respond(self, error.error_status_hint, headers_of("text/plain"), text.encode())
            self.abort()

    def _on_request(self, event: h11.Request) -> None:
        self._stream += 1
        self._is_head = event.method == b"HEAD"
        try:
            request = request_of(event)
            if (page := self._plain(request)) is None:
                if is_upgrade(request) and method_of(request.path):
                    self._upgrade(request)
                else:
                    self._begin_call(self._stream, request, self)
                return
        except RefusedError as error:
            page = error.response
        # As in `http.Router`: a health check that met a connection just being closed would take the node for dead.
        respond(self, page.status, [*headers_of(page.content_type), *page.headers, ("Connection", "close")], page.body)

    def _upgrade(self, request: HttpRequest) -> None:
        call, answer = _accept(request)
        self._add(answer)
        self._websocket = WebSocketResponse(self.message_bytes_max, self._add, self.abort, self._on_too_large)
        self._begin_call(self._stream, call, self._websocket)
        self._read_websocket(self._websocket, self._http.trailing_data[0])

    def _on_too_large(self) -> None:
        self._events.append(TooLarge(self._stream))

    def _read_websocket(self, websocket: WebSocketResponse, data: bytes) -> None:
        for part, is_last in websocket.receive(data):
            self._on_body(self._stream, part)
            if is_last:
                self._on_body_end(self._stream, can_go_on=True)

    # ---- to the client

    def begin(self, status: int, headers: Headers, size_bytes: int | None) -> None:
        framing = ("Transfer-Encoding", "chunked") if size_bytes is None else ("Content-Length", str(size_bytes))
        self._send(h11.Response(status_code=status, headers=[*headers, framing], reason=_PHRASES.get(status, b"")))

    def write(self, data: bytes) -> None:
        if not self._is_head:
            self._send(h11.Data(data=data))

    def end(self) -> None:
        self._send(h11.EndOfMessage())
        self._next()

    def abort(self) -> None:
        """End the connection. Without its last chunk, no client takes an answer for whole."""
        if not self._is_closed:
            self._is_closed = True
            self._drop(self._stream)
            self._events.append(Ended(""))

    def go_away(self, reason: str) -> None:
        """See `Http2Server`. An open call is answered first."""
        if not self._calls:
            self.abort()

    def data_to_send(self, with_waiting: bool = True) -> list[bytes]:
        out, self._out, self._out_bytes = self._out, [], 0
        return [b"".join(out)] if out else []

    def is_slow(self, stream: int, unwritten_bytes: int) -> bool:
        return unwritten_bytes + self._out_bytes > SEND_BUFFER_HIGH_BYTES

    def _send(self, event: h11.Event) -> None:
        self._add(self._http.send(event) or b"")

    def _add(self, data: bytes) -> None:
        self._out.append(data)
        self._out_bytes += len(data)

    def _next(self) -> None:
        """Get ready for the next request, after the last one is read and answered."""
        if self._http.our_state is h11.DONE and self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
            self._is_head = False
            self._is_next_waiting = bool(self._http.trailing_data[0])
        elif self._http.our_state in (h11.MUST_CLOSE, h11.CLOSED):
            self.abort()
