"""Serves an etcd client over HTTP/2.

Besides gRPC, the connection may carry calls of the JSON gateway and plain requests such as health checks ("pages"),
because a proxy may mix them all on one connection.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import ClassVar

from attrs import define

from coord.etcd.connection import EtcdConnection, EventHandlers
from coord.etcd.encoding.base import Encoding
from coord.etcd.encoding.json import JsonEncoding
from coord.etcd.json_gateway import Headers, JsonGateway
from coord.etcd.json_paths import is_api
from coord.etcd.link import ByteLink
from coord.etcd.requester import Requester
from coord.mvcc.auth.store import ANONYMOUS, Login
from coord.node.core.ports import NodePort
from coord.observe.metrics import Metrics
from coord.transport.http import AnswerPlain, request_of_stream, respond_on
from coord.transport.http2.events import Body, Cancelled, Event, Requested
from coord.transport.http2.server import Http2Server
from coord.transport.intake import Steps


@define
class _StreamResponse:
    """Sends the response to a JSON gateway call on an HTTP/2 stream. Implements `json_gateway.Response`."""

    server: Http2Server
    stream: int
    has_body: bool

    def begin(self, status: int, headers: Headers, size_bytes: int | None) -> None:
        length = [] if size_bytes is None else [("Content-Length", str(size_bytes))]
        self.server.begin_response(self.stream, status, [*headers, *length])

    def write(self, data: bytes) -> None:
        if self.has_body:
            self.server.send_part(self.stream, data)

    def end(self) -> None:
        self.server.end_response(self.stream)

    def abort(self) -> None:
        self.server.finish(self.stream)


class _PlainStreams(JsonGateway):
    """Handles the non-gRPC requests of an HTTP/2 connection.

    `take` is given their HTTP/2 events. It answers plain requests directly, and turns JSON gateway requests into
    gRPC-style events, which `receive` returns.
    """

    def __init__(self, server: Http2Server, plain: AnswerPlain) -> None:
        super().__init__(server.message_bytes_max)
        self._server = server
        self._plain = plain
        self._pages: dict[int, Requested] = {}
        """Plain requests, such as health checks, that have not been fully received yet, by stream id. They are answered
        only when complete, because an early response would hide a protocol error in the rest of the request."""

    def take(self, event: Requested | Body | Cancelled) -> None:
        """Handle an event that the HTTP/2 server has emitted for a non-gRPC stream."""
        stream = event.stream
        if isinstance(event, Cancelled):
            self._pages.pop(stream, None)
            if self._drop(stream) is not None:
                self._events.append(event)
        elif isinstance(event, Requested):
            if is_api(event.target):
                self._serve(event)
            else:
                self._pages[stream] = event
        elif event.is_last:
            if stream in self._pages:
                self._serve(self._pages.pop(stream))
            self._on_body_end(stream)
        else:
            self._on_body(stream, event.data)

    def _serve(self, event: Requested) -> None:
        if not self._server.is_open(event.stream):
            return
        request = request_of_stream(event)
        if (page := self._plain(request)) is None:
            self._begin_call(event.stream, request, _StreamResponse(self._server, event.stream, event.method != "HEAD"))
        else:
            respond_on(self._server, event, page)

    def receive(self, data: bytes) -> list[Event]:
        events, self._events = self._events, []
        return events

    def is_open(self, stream: int) -> bool:
        return super().is_open(stream) and self._server.is_open(stream)

    def is_slow(self, stream: int, unwritten_bytes: int) -> bool:
        return self._server.is_slow(stream, unwritten_bytes)


class _JsonCalls(EtcdConnection):
    """Serves the JSON gateway calls within an HTTP/2 connection.

    It uses the JSON encoding, but shares logins, deadlines and output with the enclosing connection `whole`.
    """

    def __init__(self, whole: EtcdConnection, streams: _PlainStreams) -> None:
        super().__init__(whole.link, whole.node, streams, JsonEncoding(whole.node), whole.metrics, whole.login)
        self._whole = whole
        self._streams = streams
        self._calls = whole._calls
        self._nursery = whole._nursery
        self.activity = whole.activity

    def take(self, event: Requested | Body | Cancelled) -> Steps:
        """Handle an event of a non-gRPC stream, and return the steps that process the resulting JSON calls."""
        self._streams.take(event)
        return self._steps([b""])

    def requester_for(self, metadata: Mapping[str, str]) -> Requester:
        return self._whole.requester_for(metadata)

    def flush(self) -> None:
        self._whole.flush()

    def when_ready(self, stream: int, resume: Callable[[], None]) -> None:
        self._whole.when_ready(stream, resume)


class Http2Connection(EtcdConnection):
    """Serves one link with HTTP/2."""

    def __init__(
        self,
        link: ByteLink,
        node: NodePort,
        server: Http2Server,
        encoding: Encoding,
        metrics: Metrics,
        login: Login = ANONYMOUS,
    ) -> None:
        super().__init__(link, node, server, encoding, metrics, login)
        self._http2 = server
        self._json: _JsonCalls | None = None
        """Serves the JSON gateway calls on this connection. It is created at the first non-gRPC request, because most
        clients send only gRPC."""

    @property
    def protocol(self) -> str:
        return self.program if self._json is None else "JSON"

    def logins(self) -> list[Login]:
        if self._json is not None:
            self.early_login = self._json.early_login or self.early_login
        return super().logins()

    def _on_plain(self, event: Requested | Body) -> Steps:
        if self._json is None:
            json = self._json = _JsonCalls(self, _PlainStreams(self._http2, self.link.plain))
            self.link.incomplete_bytes = lambda: self._server.incomplete_bytes + json._server.incomplete_bytes
        return self._json.take(event)

    def _abort(self, stream: int, status: int, text: str) -> None:
        if self._json is not None and self._json.is_open(stream):
            self._json._abort(stream, status, text)
        else:
            super()._abort(stream, status, text)

    def _on_any_cancel(self, event: Cancelled) -> Steps | None:
        self._on_cancel(event)
        return None if self._json is None else self._json.take(event)

    def _tick(self) -> bool:
        return (self._json is not None and self._json._tick()) | super()._tick()

    def _close(self) -> None:
        if self._json is not None:
            self._json._close()
        super()._close()

    _EVENT_HANDLERS: ClassVar[EventHandlers] = {
        **EtcdConnection._EVENT_HANDLERS,
        Requested: _on_plain,
        Body: _on_plain,
        Cancelled: _on_any_cancel,
    }
