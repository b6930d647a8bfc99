"""The server's side of an HTTP/1.1 connection to etcd's JSON gateway. It does no I/O itself.

The connection serves one call at a time. A request can upgrade it to a WebSocket, which then carries the connection's
last call. A browser needs that to add and cancel watches on one stream, because over plain HTTP it reads no response
before its request has ended.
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
    """Accept a WebSocket handshake. Return the equivalent POST request, and the handshake response.

    Browsers cannot set headers on a WebSocket, so the auth token may come in the cookie `token`, or as the subprotocols
    `Bearer, TOKEN`. Raises `RefusedError` for an invalid handshake.
    """
    check_handshake(request)
    headers = dict(request.headers)
    subprotocol, _, token = headers.get("sec-websocket-protocol", "").partition(",")
    is_bearer = subprotocol.strip() == _BEARER
    if is_bearer:
        # Restore the token's base64 padding, which the client had to strip because a subprotocol name cannot contain
        # `=`.
        headers["authorization"] = ".".join(part + "=" * (-len(part) % 4) for part in token.strip().split("."))
    elif cookie := _COOKIE.search(headers.get("cookie", "")):
        headers.setdefault("authorization", cookie[1])
    answer = handshake_answer(headers["sec-websocket-key"], _BEARER if is_bearer else "")
    return evolve(request, method="POST", headers=headers), answer


class JsonServer(JsonGateway):
    """One HTTP/1.1 connection to the JSON gateway. It also acts as the `Response` for its current request.

    `plain` answers the requests that are not API calls, such as health checks.
    """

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
        """True if `receive` has work to do without new data: pending events, or a pipelined request to parse."""
        # Use a flag instead of checking for unparsed data. An incomplete request head stays unparsed, so the caller
        # would loop forever.
        return bool(self._events) or self._is_next_waiting

    @property
    def is_full(self) -> bool:
        """True if too much pipelined input is waiting behind the current request, so the caller should stop reading."""
        is_http = not self._is_closed and self._websocket is None
        return is_http and len(self._http.trailing_data[0]) > HTTP_HEAD_BYTES_MAX

    @property
    def is_busy(self) -> bool:
        """True if a call is open, so that the client is waiting for a response."""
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
            # Send an error response only if no response has started yet. Otherwise, just close the connection.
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
        # Close the connection after a plain response, as `http.Router` does. A health checker that reused a connection
        # just as it was being closed would conclude that the node is dead.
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
        """Close the connection.

        An unfinished response lacks its final chunk, so the client sees that it is truncated.
        """
        if not self._is_closed:
            self._is_closed = True
            self._drop(self._stream)
            self._events.append(Ended(""))

    def go_away(self, reason: str) -> None:
        """Close the connection if it is idle. If a call is open, do nothing, so that the call can finish."""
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
        """Prepare for the next request, or close the connection, once the current exchange is complete."""
        if self._http.our_state is h11.DONE and self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
            self._is_head = False
            self._is_next_waiting = bool(self._http.trailing_data[0])
        elif self._http.our_state in (h11.MUST_CLOSE, h11.CLOSED):
            self.abort()
