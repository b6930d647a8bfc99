"""Routes a new connection by its first request: to a WebSocket, gRPC, etcd's JSON API, or a plain HTTP response.

A client is not trusted before the handshake is complete. The handshake has a short timeout and a size limit, and its
`Host` and `Origin` headers must be allowed ones.

In this module, a "page" is a plain HTTP response, such as a health check or a file of the web UI. A "head" is the
request line with the headers.
"""

from __future__ import annotations

import math
import re
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from email.utils import formatdate
from functools import lru_cache, partial
from http import HTTPStatus
from ipaddress import ip_address
from typing import Final

import h11
import trio
from attrs import define, field, frozen
from websockets.utils import accept_key

from coord.config.addresses import is_certified
from coord.errors import TAKES_NO_CERTIFICATE, TAKES_ONLY_TLS, WANTS_CERTIFICATE
from coord.limits import CLOSE_TIMEOUT_S, FRAME_BYTES_MAX, HANDSHAKE_TIMEOUT_S, HTTP_HEAD_BYTES_MAX, PROGRESS_BYTES
from coord.reasons import Reason, ReasonCode
from coord.transport.http2.events import Called, Ended, Requested
from coord.transport.http2.server import Http2Server
from coord.transport.link import CLIENT_PING_TIMEOUTS, Link, PingTimeouts
from coord.transport.tcp import HeadTooLargeError, peer_name, read_head, write_all
from coord.transport.tls.socket import TlsSocket, secure
from coord.transport.websocket.link import WebSocketLink

_HTTP2_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\n"
_UNAVAILABLE: Final = 14
_READ_BYTES: Final = 4096
_NO_METHOD: Final = tuple(bytes((byte,)) for byte in range(256) if not chr(byte).isalpha() or byte > 127)
"""The bytes that no HTTP method can start with. They let the server reject TLS (0x16) and other wrong protocols at the
first byte, instead of after a timeout."""
_HEALTH: Final = ("/livez", "/readyz", "/health")
_TLS_HANDSHAKE: Final = b"\x16"
_ABSOLUTE: Final = re.compile(r"(?:http|ws)s?://([^/?]*)(.*)", re.IGNORECASE)
"""Matches a request target that is a full URL. A client sends that form when it takes this server for its proxy."""
_ENCODED: Final = re.compile(r"%([0-9A-Fa-f]{2})")
_UNRESERVED: Final = re.compile(r"[A-Za-z0-9._~-]")
_KEY: Final = re.compile(rb"\r\nSec-WebSocket-Key: ([A-Za-z0-9+/]{22}==)\r\n", re.IGNORECASE)
_ANY_KEY: Final = "key"


@frozen
class HttpRequest:
    """The method, target and headers of an HTTP request.

    Header names are in lower case. Percent-encoded characters in the path are decoded where that does not change its
    meaning.
    """

    method: str
    path: str
    query: str
    headers: dict[str, str]


@frozen
class HttpResponse:
    """The answer to a request. Over HTTP/1.1, the connection is closed after it."""

    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    headers: tuple[tuple[str, str], ...] = ()


type Handler = Callable[[HttpRequest, str], Awaitable[HttpResponse]]
type CheckKey = Callable[[str, bytes, str], Awaitable[None]]
"""A callback `(common_name, key, peer)` that checks a client's certificate, and raises `RefusedError` to reject it. The
callback must enforce its own timeout."""
type AnswerPlain = Callable[[HttpRequest], HttpResponse | None]
"""A callback that answers a plain HTTP request, such as a health check, on an established connection. It returns None
if the request is a call of etcd's JSON API, which the link then handles itself."""


class PageLink(WebSocketLink):
    """A WebSocket that was opened by this server's own web UI, according to its `Origin` header."""

    __slots__ = ()


class RefusedError(Exception):
    """The request is refused. `response` says why."""

    def __init__(self, status: int, text: str, *headers: tuple[str, str]) -> None:
        super().__init__(text)
        self.response = HttpResponse(status, text.encode() + b"\n", headers=headers)


@lru_cache(maxsize=64)
def _host_name(value: str) -> str:
    """Return the host in a `Host` header or an address, without the port, in a standard form."""
    name = value.strip().lower()
    if name.startswith("["):
        name = name[1:].partition("]")[0]
    elif name.count(":") == 1:
        name = name.partition(":")[0]
    try:
        address = ip_address(name.partition("%")[0])
    except ValueError:
        return name.rstrip(".")
    return str(getattr(address, "ipv4_mapped", None) or address)


@lru_cache(maxsize=64)
def _is_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True


def _host_names(values: Iterable[str]) -> frozenset[str]:
    return frozenset(map(_host_name, values))


def _port(authority: str, is_tls: bool) -> str:
    """Return the port of `host:port`, or else the default port of HTTP or HTTPS."""
    return authority.rpartition("]")[2].partition(":")[2] or ("443" if is_tls else "80")


def _is_same_origin(request: HttpRequest, *schemes: str) -> bool:
    """Return True if the `Origin` header has the same host and port as the `Host` header, and one of `schemes`."""
    scheme, _, authority = request.headers.get("origin", "").lower().partition("://")
    if scheme not in schemes:
        return False
    default_port = ":443" if scheme == "https" else ":80"
    return authority.removesuffix(default_port) == request.headers.get("host", "/").lower().removesuffix(default_port)


def _ignore(*_: object) -> None:
    return


@frozen
class AllowedNames:
    """Allow-lists for the host names and the common name in the other side's certificate.

    An empty set allows every name. `flags` is the common prefix of the two command-line flags that set the lists, for
    use in error messages.
    """

    hosts: frozenset[str] = field(default=frozenset(), converter=_host_names)
    common_names: frozenset[str] = frozenset()
    flags: str = ""

    def check(self, hosts: frozenset[str], common_name: str) -> None:
        """Raise `RefusedError` unless a certificate with these names is allowed."""
        if self.hosts and self.hosts.isdisjoint(_host_names(hosts)):
            named = ", ".join(sorted(hosts)) or "no host"
            text = (
                f"this node {TAKES_NO_CERTIFICATE} for {named}, because it accepts only the hosts listed "
                f"in {self.flags}-hostname"
            )
            raise RefusedError(403, Reason(text, ReasonCode.TLS_SETTINGS))
        if self.common_names and common_name not in self.common_names:
            text = (
                f"this node {TAKES_NO_CERTIFICATE} with the common name {common_name!r}, because it "
                f"accepts only the names listed in {self.flags}-cn"
            )
            raise RefusedError(403, Reason(text, ReasonCode.TLS_SETTINGS))


@define
class Router:
    """Reads a new connection's first request, and then turns the connection into a link, or answers and closes it.

    `hosts` are the names that a `Host` header may have, besides localhost, IP addresses and `certified_hosts`. `"*"`
    allows any. `origins` are the allowed `Origin` headers, with `"*"` for any. `hint` is added to the error message for
    a client that asks for another subprotocol.

    `answer` handles plain HTTP requests. `on_refused(peer, status, reason)` and `on_answered(peer, path, status)` are
    called for each connection that does not become a link, unless the other side just hangs up.
    """

    subprotocol: str
    answer: Callable[[HttpRequest], HttpResponse]
    hosts: frozenset[str] = field(converter=_host_names)
    origins: frozenset[str] = frozenset()
    hint: str = ""
    max_message_bytes: int = FRAME_BYTES_MAX
    ping_timeouts: PingTimeouts = CLIENT_PING_TIMEOUTS
    on_refused: Callable[[str, int, str], None] = _ignore
    on_answered: Callable[[str, str, int], None] = _ignore
    http2: Callable[[socket.socket, bytes, AnswerPlain], Link] | None = None
    """Creates the link for an HTTP/2 connection from its socket and the bytes received so far. If None, gRPC calls are
    refused, and HTTP/2 clients get only plain responses such as health checks."""
    accepts_http2: bool = True
    """If False, HTTP/2 connections are refused before the HTTP/2 handshake. gRPC clients then avoid this address, as if
    its port were closed."""
    api: Callable[[socket.socket, bytes, AnswerPlain], Link] | None = None
    """Creates the link for an HTTP/1.1 connection that calls etcd's JSON API. It takes the same arguments as
    `http2`."""
    is_api: Callable[[str], bool] = lambda _: False
    """Returns True if a URL path belongs to etcd's JSON API."""
    tls: Callable[[], ssl.SSLContext] | None = None
    """Returns the SSL context for each new TLS connection. If None, TLS connections are refused."""
    certified_hosts: Callable[[], Iterable[str]] = tuple
    """Returns the names in this server's certificate, which may be replaced at any time."""
    allows_plain: bool = True
    """If False, connections without TLS are refused."""
    requires_certificate: bool = False
    """If True, a client that presents no TLS certificate can only reach the health check endpoints."""
    waives_certificate: Callable[[], bool] = lambda: False
    """Returns True while `requires_certificate` is suspended, so that clients without a certificate are accepted."""
    handlers: Mapping[str, Handler] = field(factory=dict)
    """Async handlers by URL path, for requests that take time to answer. They are used only for HTTP/1 over TLS, and
    only for the first request of a connection."""
    allowed: AllowedNames = field(factory=AllowedNames)
    check_key: CheckKey | None = None
    """Checks each client certificate, given its common name, the hash of its public key, and the peer's address. A
    client that it rejects gets no service at all, not even health checks."""
    why_full: Callable[[str, bool], str] = lambda peer, is_native: ""
    """Returns the reason why the server has no capacity for another link from `peer`, or an empty string if it has.
    `is_native` is True for a WebSocket with coord's own protocol. Plain requests, such as health checks, are answered
    even when the server is full."""
    has_page: bool = False
    """True if this server serves the web UI. Requests from the server's own origin are then allowed, and WebSockets
    from that origin become `PageLink`s."""
    lets_page_call: bool = False
    """If True, the web UI (that is, the server's own origin) may also call etcd's JSON API."""
    lets_own_websockets_call: bool = False
    """If True, a WebSocket may call etcd's JSON API if its `Origin` names this server, whatever the web UI may do.
    Python's websocket-client is no browser, but always sends the address that it dials as its `Origin`."""
    timeout_s: float = HANDSHAKE_TIMEOUT_S
    """The timeout for the handshake. While a plain HTTP response is sent, it restarts after every `PROGRESS_BYTES`."""

    async def route(self, sock: socket.socket) -> Link | None:
        """Turn `sock` into a link and return it. Return None if the request was answered or refused instead.

        Unless a link is returned, the socket is closed, even if the call is cancelled.
        """
        link: Link | None = None
        peer = peer_name(sock)
        try:
            with trio.move_on_after(self.timeout_s) as scope:
                sock, received = await self._start_tls(sock)
                link = await self._route(sock, received, scope)
            if scope.cancelled_caught:
                self.on_refused(peer, 408, "timed out waiting for a complete HTTP request")
        except BrokenPipeError, ConnectionResetError:
            pass  # not worth reporting: a starting kube-apiserver abandons dozens of connection attempts
        except OSError as error:
            self.on_refused(peer, 0, error.strerror or str(error))
        finally:
            if link is None:
                sock.close()
        return link

    async def _start_tls(self, sock: socket.socket) -> tuple[socket.socket, bytes]:
        """Do the TLS handshake if the client starts one.

        Return the socket to use, and any data already read from it.
        """
        if self.tls is None:
            return sock, b""
        await trio.lowlevel.wait_readable(sock)
        if sock.recv(1, socket.MSG_PEEK) == _TLS_HANDSHAKE:
            return await secure(sock, self.tls())
        return sock, b""

    async def _route(self, sock: socket.socket, received: bytes, scope: trio.CancelScope) -> Link | None:
        head = b""
        try:
            head, received = await read_head(sock, _NO_METHOD, received)
            if not head:
                return None
            if not self.allows_plain and not isinstance(sock, TlsSocket):
                raise RefusedError(400, f"this port {TAKES_ONLY_TLS}: use https://")
            if head == _HTTP2_PREFACE or (isinstance(sock, TlsSocket) and sock.has_chosen_http2):
                return await self._route_http2(sock, head + received)
            await self._check_key(sock)
            request = _parse(head)
            self._check_request(request, sock)
            if self.api is not None and self.is_api(request.path):
                self._check_capacity(sock, is_native=False)
                return self.api(sock, head + received, partial(self._answer_later, sock))
            if is_upgrade(request):
                self._check_upgrade(request)
                self._check_capacity(sock, is_native=True)
                return self._upgrade(sock, request, received)
            response = await self._answer_first(sock, request, scope)
            self.on_answered(peer_name(sock), request.path, response.status)
            await self._send_page(sock, _encode(response, head), scope)
        except HeadTooLargeError:
            await self._refuse(
                sock,
                head,
                RefusedError(431, f"the request line and headers must not exceed {HTTP_HEAD_BYTES_MAX} bytes"),
            )
        except RefusedError as error:
            await self._refuse(sock, head, error)
        return None

    async def _answer_first(self, sock: socket.socket, request: HttpRequest, scope: trio.CancelScope) -> HttpResponse:
        if request.path not in self.handlers or not isinstance(sock, TlsSocket):
            return self.answer(request)
        scope.deadline = math.inf
        try:
            return await self.handlers[request.path](request, peer_name(sock))
        finally:
            scope.deadline = trio.current_time() + self.timeout_s

    async def _send_page(self, sock: socket.socket, data: bytes, scope: trio.CancelScope) -> None:
        for start in range(0, len(data), PROGRESS_BYTES):
            scope.deadline = trio.current_time() + self.timeout_s
            await write_all(sock, data[start : start + PROGRESS_BYTES])
        await _send_and_close(sock, b"")

    async def _route_http2(self, sock: socket.socket, received: bytes) -> Link | None:
        """Return a link for an HTTP/2 connection, or answer one request and return None if the link is refused.

        Unless its key was rejected, a refused client can still make one plain request such as a health check, as it can
        over HTTP/1.1.
        """
        if not self.accepts_http2:
            raise RefusedError(
                505, "this port currently accepts only HTTP/1.1, because the node is not serving clients"
            )
        has_pages = False
        try:
            await self._check_key(sock)
            has_pages = True
            self._check_certificate(sock)
            if self.http2 is None:
                raise RefusedError(505, "; ".join(filter(None, ("gRPC is not served at this port", self.hint))))
            self._check_capacity(sock, is_native=False)
        except RefusedError as error:
            await self._answer_one_stream(sock, received, error, has_pages)
            return None
        return self.http2(sock, received, partial(self._answer_later, sock))

    async def _answer_one_stream(
        self, sock: socket.socket, received: bytes, refusal: RefusedError, has_pages: bool
    ) -> None:
        # Allow messages of a reasonable size, although they are discarded. With a lower limit, the client would get a
        # "message too large" error instead of the real reason for the refusal.
        server = Http2Server(message_bytes_max=HTTP_HEAD_BYTES_MAX, streams_max=1)
        is_answered = False
        while received:
            for event in server.receive(received):
                if type(event) is Requested and server.is_open(event.stream):
                    page = self._answer_later(sock, request_of_stream(event)) if has_pages else None
                    respond_on(server, event, page or refusal.response)
                elif type(event) is Called:
                    self.on_refused(peer_name(sock), refusal.response.status, str(refusal))
                    server.finish(event.stream, _UNAVAILABLE, str(refusal))
                is_answered |= type(event) in (Requested, Called, Ended)
            if is_answered:
                server.go_away("")
            data = b"".join(iter(lambda: b"".join(server.data_to_send()), b""))
            if is_answered and not server.open_count:
                await _send_and_close(sock, data)
                return
            await write_all(sock, data)
            received = await _read_some(sock)

    def _upgrade(self, sock: socket.socket, request: HttpRequest, received: bytes) -> Link:
        """Accept a WebSocket handshake, and return the link.

        The response is built by hand, because a library would parse the request again, which is a third of the cost of
        a new client.
        """
        # Accept both schemes: behind a proxy that terminates TLS, the web UI's origin is `https` although this socket
        # is plain. That origin has already been checked against `origins`.
        is_page = self.has_page and _is_same_origin(request, "http", "https")
        return (PageLink if is_page else WebSocketLink)(
            sock,
            is_client=False,
            subprotocol=self.subprotocol,
            answer=handshake_answer(request.headers["sec-websocket-key"], self.subprotocol),
            received=received,
            max_message_bytes=self.max_message_bytes,
            ping_timeouts=self.ping_timeouts,
        )

    def _answer_later(self, sock: socket.socket, request: HttpRequest) -> HttpResponse | None:
        """Answer a plain request that arrives over HTTP/2, or on an established HTTP/1.1 link.

        Return None if the request is an allowed call of etcd's JSON API, which the link handles itself.
        """
        try:
            self._check_request(request, sock)
        except RefusedError as error:
            self.on_refused(peer_name(sock), error.response.status, str(error))
            return error.response
        if self.is_api(request.path):
            return None
        response = self.answer(request)
        self.on_answered(peer_name(sock), request.path, response.status)
        return response

    async def _refuse(self, sock: socket.socket, head: bytes, error: RefusedError) -> None:
        self.on_refused(peer_name(sock), error.response.status, str(error))
        await _send_and_close(sock, _encode(error.response, head))

    def _check_request(self, request: HttpRequest, sock: socket.socket) -> None:
        self._check_host_and_origin(request, sock)
        if not request.path.startswith(_HEALTH):
            self._check_certificate(sock)

    def _check_capacity(self, sock: socket.socket, *, is_native: bool) -> None:
        if why := self.why_full(peer_name(sock), is_native):
            raise RefusedError(503, why)

    async def _check_key(self, sock: socket.socket) -> None:
        if self.check_key is not None and isinstance(sock, TlsSocket) and sock.names() is not None:
            await self.check_key(sock.common_name(), sock.key(), peer_name(sock))

    def _check_certificate(self, sock: socket.socket) -> None:
        if isinstance(sock, TlsSocket) and (names := sock.names()) is not None:
            self.allowed.check(names, sock.common_name())
        elif self.requires_certificate and not self.waives_certificate():
            text = f"this node {WANTS_CERTIFICATE} from each client: specify one with --cert and --key"
            raise RefusedError(403, Reason(text, ReasonCode.TLS_SETTINGS))

    def _check_host_and_origin(self, request: HttpRequest, sock: socket.socket) -> None:
        """Refuse requests that a foreign web page sends through the browser of a user.

        A page cannot forge `Origin`. After a DNS rebinding attack, `Host` still has the attacker's host name, so
        unknown names are refused. Any IP address is accepted as `Host`, because an address cannot be rebound, and the
        address of a load balancer in front of this server is not known here.
        """
        origin = request.headers.get("origin")
        if origin is not None and origin not in self.origins and "*" not in self.origins:
            self._check_own_origin(request, sock)
        host = request.headers.get("host")
        if host is None or "*" in self.hosts:  # h11 accepts a missing Host only in HTTP/1.0, which browsers do not use
            return
        if not self._is_own_host(host):
            raise RefusedError(
                403, f"host {host!r} is not a known name of this server: to allow it, add it to --host-whitelist"
            )

    def _check_own_origin(self, request: HttpRequest, sock: socket.socket) -> None:
        """Raise `RefusedError` unless the request's origin is this server itself, and may make this request.

        After a DNS rebinding attack, a foreign page also has an `Origin` that equals its `Host`. The host must
        therefore be a known name of this server: `"*"` in `hosts` is not enough.
        """
        refusal = f"origin {request.headers['origin']!r} is not allowed here"
        is_tls = isinstance(sock, TlsSocket)
        is_api_socket = self.lets_own_websockets_call and self.is_api(request.path) and is_upgrade(request)
        if is_api_socket and self._is_named_by_origin(request, is_tls):
            return
        if not (self.has_page or is_api_socket) or not _is_same_origin(request, "https" if is_tls else "http"):
            raise RefusedError(403, f"{refusal}: see --cors")
        if not self._is_own_host(request.headers["host"]):
            raise RefusedError(403, f"{refusal}: to allow it, add its host to --host-whitelist")
        if not self.lets_page_call and self.is_api(request.path):
            raise RefusedError(403, f"{refusal}: see --ui")

    def _is_named_by_origin(self, request: HttpRequest, is_tls: bool) -> bool:
        """Return True if `Origin` has the port that the client dialed, and the dialed address or a known name.

        The scheme does not count, because older releases of websocket-client send `http` for a `wss://` URL too.
        """
        scheme, _, authority = request.headers["origin"].lower().partition("://")
        host = request.headers.get("host", "")
        if scheme not in ("http", "https"):
            return False
        if _port(authority, scheme == "https") != _port(host, is_tls or scheme == "https"):
            return False
        name = _host_name(authority)
        # Unlike in `Host`, not just any address will do: a foreign page can be served from an address too.
        return self._is_known_name(name) or (_is_address(name) and name == _host_name(host))

    def _is_own_host(self, host: str) -> bool:
        name = _host_name(host)
        return _is_address(name) or self._is_known_name(name)

    def _is_known_name(self, name: str) -> bool:
        return name == "localhost" or name in self.hosts or is_certified(name, self.certified_hosts())

    def _check_upgrade(self, request: HttpRequest) -> None:
        headers = request.headers
        if request.path != "/":
            raise RefusedError(404, "WebSocket connections are accepted only at the path /")
        check_handshake(request)
        if self.subprotocol not in _tokens(headers.get("sec-websocket-protocol", "")):
            text = (
                f"the client must request the WebSocket subprotocol {self.subprotocol} (header Sec-WebSocket-Protocol)"
            )
            raise RefusedError(400, f"{text}; {self.hint}" if self.hint else text)


def check_handshake(request: HttpRequest) -> None:
    """Raise `RefusedError` unless a request for a WebSocket is a valid handshake."""
    headers = request.headers
    if request.method != "GET" or "transfer-encoding" in headers or headers.get("content-length", "0") != "0":
        raise RefusedError(400, "a WebSocket handshake must be a GET request without a body")
    if headers.get("sec-websocket-version") != "13":
        text = "only WebSocket version 13 is supported"
        raise RefusedError(426, text, ("Upgrade", "websocket"), ("Sec-WebSocket-Version", "13"))
    values = [headers.get(f"sec-websocket-{name}", "") for name in ("key", "protocol", "extensions")]
    if "sec-websocket-key" not in headers or not "".join(values).isascii():
        raise RefusedError(
            400,
            "invalid WebSocket handshake: it must have a Sec-WebSocket-Key header, and its WebSocket headers must be "
            "ASCII",
        )


def handshake_answer(key: str, subprotocol: str) -> bytes:
    """Return the HTTP 101 response that accepts a WebSocket handshake. `subprotocol` may be empty."""
    chosen = f"Sec-WebSocket-Protocol: {subprotocol}\r\n" if subprotocol else ""
    return (
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        f"Sec-WebSocket-Accept: {accept_key(key)}\r\n{chosen}\r\n"
    ).encode()


def _parse(head: bytes) -> HttpRequest:
    """Parse a request line and headers into an `HttpRequest`. Raises `RefusedError` if they are malformed."""
    if (key := _KEY.search(head)) is None:
        return _parse_uncached(head)
    # When many clients connect at once, their WebSocket handshakes differ only in `Sec-WebSocket-Key`. Parsing is a
    # seventh of the cost of a new connection, so the parse is cached with a placeholder for the key.
    alike = _parse_cached(head[: key.start(1)] + _ANY_KEY.encode() + head[key.end(1) :])
    if alike.headers.get("sec-websocket-key") != _ANY_KEY:
        return _parse_uncached(head)
    return HttpRequest(alike.method, alike.path, alike.query, alike.headers | {"sec-websocket-key": key[1].decode()})


def _parse_uncached(head: bytes) -> HttpRequest:
    parser = h11.Connection(h11.SERVER, max_incomplete_event_size=HTTP_HEAD_BYTES_MAX)
    try:
        parser.receive_data(head)
        event = parser.next_event()
    except h11.RemoteProtocolError as error:
        raise RefusedError(400, f"not an HTTP request: {error}") from None
    if not isinstance(event, h11.Request):
        raise RefusedError(400, "not an HTTP request")
    return request_of(event)


_parse_cached: Final = lru_cache(maxsize=16)(_parse_uncached)


def request_of(event: h11.Request) -> HttpRequest:
    """Convert an h11 request to an `HttpRequest`. Raises `RefusedError` for a bad HTTP version or target."""
    if event.http_version not in (b"1.0", b"1.1"):
        raise RefusedError(505, "unsupported HTTP version: use HTTP/1.1")
    headers: dict[str, str] = {}
    for raw_name, raw_value in event.headers:
        name = raw_name.decode("ascii")
        value = raw_value.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    target = event.target.decode("ascii")
    if absolute := _ABSOLUTE.fullmatch(target):
        # RFC 9112 §3.2.2: the host in the target replaces the Host header.
        headers["host"] = absolute[1]
        target = absolute[2]
        if not absolute[1] or "@" in absolute[1]:
            raise RefusedError(
                400, "invalid request target: an absolute URL must contain a host, and must not contain a user name"
            )
    if event.http_version == b"1.0":
        headers.pop("upgrade", None)  # RFC 9110 §7.8: ignore Upgrade in HTTP/1.0
    return _request(event.method.decode("ascii"), target, headers)


def request_of_stream(event: Requested) -> HttpRequest:
    """Convert the headers of an HTTP/2 request to an `HttpRequest`."""
    return _request(event.method, event.target, dict(event.headers))


def _request(method: str, target: str, headers: dict[str, str]) -> HttpRequest:
    path, _, query = target.partition("?")
    return HttpRequest(method, _ENCODED.sub(_decode_unreserved, path) or "/", query, headers)


def _decode_unreserved(encoded: re.Match[str]) -> str:
    """Decode a percent-encoded character, unless that could change the path's meaning (RFC 3986 §6.2.2.2).

    For example, an encoded slash stays encoded.
    """
    character = chr(int(encoded[1], 16))
    return character if _UNRESERVED.fullmatch(character) else encoded[0]


def _tokens(value: str) -> list[str]:
    return [token.strip() for token in value.split(",")]


def is_upgrade(request: HttpRequest) -> bool:
    """Return True if the request asks for a WebSocket.

    The `Connection` header must list `Upgrade`. Otherwise the `Upgrade` header was meant for a proxy, and is ignored.
    """
    upgrade, connection = (_tokens(request.headers.get(name, "").lower()) for name in ("upgrade", "connection"))
    return "websocket" in upgrade and "upgrade" in connection


def _headers_of(response: HttpResponse, *more: tuple[str, str]) -> list[tuple[str, str]]:
    return [
        ("Date", formatdate(usegmt=True)),
        ("Content-Type", response.content_type),
        ("Content-Length", str(len(response.body))),
        *more,
        ("X-Content-Type-Options", "nosniff"),
        *response.headers,
    ]


def respond_on(server: Http2Server, request: Requested, response: HttpResponse) -> None:
    """Send `response` on the HTTP/2 stream of `request`, without any `Upgrade` header, which HTTP/2 forbids."""
    server.begin_response(
        request.stream, response.status, (one for one in _headers_of(response) if one[0] != "Upgrade")
    )
    if request.method != "HEAD":
        server.send_part(request.stream, response.body)
    server.end_response(request.stream)


def _encode(response: HttpResponse, head: bytes) -> bytes:
    """Serialize `response` as HTTP/1.1. `head` is the start of the request, and shows whether its method is `HEAD`.

    The connection is closed after one response, and `Connection: close` announces that. Otherwise a health checker
    might reuse a connection that is just being closed, and conclude that the node is dead.
    """
    is_upgrade_named = any(name == "Upgrade" for name, _ in response.headers)
    connection = "Connection", "close, upgrade" if is_upgrade_named else "close"
    lines = [
        f"HTTP/1.1 {response.status} {HTTPStatus(response.status).phrase}",
        *(f"{name}: {value}" for name, value in _headers_of(response, connection)),
    ]
    has_body = not head.startswith(b"HEAD ")
    return "\r\n".join((*lines, "", "")).encode("latin-1") + (response.body if has_body else b"")


async def _send_and_close(sock: socket.socket, data: bytes) -> None:
    """Send the final data, half-close the socket, and wait briefly until the other side closes too.

    Closing the socket with unread input would reset the connection, and the client could lose the response.
    """
    await write_all(sock, data)
    # The other side may have hung up already. Ignore that error, because the response is sent, and `Router.route` would
    # report an `OSError` as a refused connection.
    with suppress(OSError), trio.move_on_after(CLOSE_TIMEOUT_S):
        sock.shutdown(socket.SHUT_WR)
        while await _read_some(sock):
            pass


async def _read_some(sock: socket.socket) -> bytes:
    """Wait for data on the socket and return it. Return empty bytes at the end of the stream."""
    while True:
        await trio.lowlevel.wait_readable(sock)
        with suppress(BlockingIOError):
            return sock.recv(_READ_BYTES)
