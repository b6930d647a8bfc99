"""The client port: accepts connections of all three protocols, and serves each in an isolated task."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Final

import trio
from attrs import define, field

from coord import __version__, errors
from coord.config import Url
from coord.errors import NodeError
from coord.etcd.connection import EtcdConnection, JsonConnection
from coord.etcd.encoding.json import JsonEncoding
from coord.etcd.encoding.protobuf import ProtobufEncoding
from coord.etcd.http2_connection import Http2Connection
from coord.etcd.json_paths import is_api
from coord.etcd.json_server import JsonServer
from coord.etcd.link import ByteLink, JsonLink
from coord.etcd.open_calls import add_grpc_methods
from coord.limits import (
    CLOSE_TIMEOUT_S,
    CONNECTIONS_MAX,
    HANDSHAKES_PENDING_MAX,
    OPERATOR_CONNECTIONS_MAX,
    OPERATOR_HELLO_TIMEOUT_S,
    SHORT_MESSAGE_BYTES,
)
from coord.mvcc.auth.store import Login
from coord.node.clients.connected import ConnectedClients
from coord.node.core.ports import NodePort
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.protocol.client_protocol import frame_bytes_max
from coord.protocol.ops import SUBPROTOCOL
from coord.protocol.server_protocol import ClientHello, FrameHeads, decode_message, hello
from coord.server.clients.admission import FairLimit, OperatorReserve, is_operator
from coord.server.clients.connection import Connection
from coord.server.clients.pages import Pages
from coord.server.clients.ui import ReadOnlyConnection, Ui
from coord.server.listen_sockets import ListenSockets
from coord.server.tls.client_certificates import ClientCertificates
from coord.transport.budget import BufferBudget
from coord.transport.http import AllowedNames, CheckKey, Handler, PageLink, Router
from coord.transport.http2.server import Http2Server
from coord.transport.link import CLOSE_INTERNAL, CLOSE_RESTART, CLOSE_TRY_LATER, Link, LinkClosed, LinkEnd
from coord.transport.tcp import peer_name
from coord.types import host_of

SHUTDOWN_GRACE_S: Final = 0.2
"""How long clients have to go elsewhere, after the node has announced its shutdown."""

_GRPC_OVERHEAD_BYTES: Final = 512 * 1024
"""How much larger than its request a message of an etcd client may be. The value is etcd's."""
_FULL: Final = b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
_DISCONNECT_BATCH: Final = 50
"""They come back at once, and a handshake with a certificate costs a millisecond or more."""
_TOO_MANY: Final = "too many connections"


@define(eq=False)
class ClientListener:
    """Serves clients: `listen`, then `serve` until `stop_accepting` and `close`.

    `hosts` are the names, besides those in the URLs, by which clients may call this node. `origins` are the web origins
    that may connect.
    """

    node: NodePort
    log: Log
    metrics: Metrics
    hosts: Iterable[str] = ()
    origins: Iterable[str] = ()
    connections_max: int = CONNECTIONS_MAX
    handshakes_max: int = HANDSHAKES_PENDING_MAX
    """These do not count as connections, so health checks are answered even if all connections are taken."""
    tls: Callable[[], ssl.SSLContext] | None = None
    """Returns the context for the next connection with TLS. At `http://` URLs, plain ones are accepted too."""
    certified_hosts: Callable[[], Iterable[str]] = tuple
    """Returns the names in the node's certificate. Clients may call it by these too."""
    requires_certificate: bool = False
    """True if clients need a certificate at `https://` URLs."""
    is_login_enough: bool = False
    """True if they need none while authentication is enabled."""
    handlers: Mapping[str, Handler] = field(factory=dict)
    has_certificate_users: bool = False
    """True if the common name in a certificate is that of a user."""
    allowed_hosts: Iterable[str] = ()
    """The hosts whose certificates are allowed; if empty, all."""
    check_key: CheckKey | None = None
    own_key: bytes = b""
    """That of this host. It never ends here."""
    ui: str = "on"
    """The value of `--ui`."""
    connected: ConnectedClients = field(kw_only=True)
    certificates: ClientCertificates = field(init=False, factory=ClientCertificates)
    budget: BufferBudget = field(init=False)
    _heads: FrameHeads = field(init=False)
    _protobuf: ProtobufEncoding = field(init=False)
    _listeners: ListenSockets = field(factory=ListenSockets)
    _connections: dict[Connection | EtcdConnection, None] = field(factory=dict)
    _by_peer: dict[str, Connection | EtcdConnection] = field(factory=dict)
    _handshakes: FairLimit = field(init=False)
    _admitted: FairLimit = field(init=False)
    _operators: OperatorReserve = field(init=False)
    _links: int = 0
    _accepting: trio.CancelScope = field(factory=trio.CancelScope)
    _closing: bool = False
    _link_gone: trio.lowlevel.ParkingLot = field(factory=trio.lowlevel.ParkingLot)

    def __attrs_post_init__(self) -> None:
        self.budget = BufferBudget(self._on_evicted)
        self._handshakes = FairLimit(self.handshakes_max)
        self._admitted = FairLimit(self.connections_max)
        self._operators = OperatorReserve(min(OPERATOR_CONNECTIONS_MAX, self.handshakes_max), self._on_replaced)
        self._heads = FrameHeads(self.node.member_id)
        self._protobuf = ProtobufEncoding(self.node)
        add_grpc_methods(self.metrics)

    @property
    def connections(self) -> int:
        """How many clients are connected."""
        return len(self._connections)

    @property
    def plain_count(self) -> int:
        """How many clients are connected without TLS."""
        return sum(not connection.link.is_encrypted for connection in self._connections)

    def links(self) -> list[Link]:
        """Return the links of all connections."""
        return [connection.link for connection in self._connections]

    def listen(self, urls: Sequence[Url]) -> list[Url]:
        """Bind every URL. Return them with the ports that were chosen. Raises `ConfigError`."""
        return self._listeners.bind(urls)

    async def serve(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Accept and serve connections until cancelled, or until all are gone after `stop_accepting`."""
        routers = {is_tls: self._router(is_tls) for is_tls in (False, True)}
        try:
            async with trio.open_nursery() as nursery:
                for url in self._listeners.urls:
                    self.log("client.listener.opened", url=str(url))
                task_status.started()
                await self._accept(nursery, routers)
        finally:
            self._listeners.close()

    async def serve_link(self, link: Link, client_hello: ClientHello | None = None) -> None:
        """Serve one client until its link ends, then close the link. Pass its hello if that is read already."""
        self._links += 1
        link.budget = self.budget  # type: ignore[misc]  # `Link` has no slots, its subclasses do
        try:
            async with link:
                await self._isolate(link, client_hello)
        finally:
            self._links -= 1
            self._link_gone.unpark_all()

    def stop_accepting(self) -> None:
        """Accept no new connections. Those that exist go on."""
        self._accepting.cancel()

    def announce(self, reason: str) -> None:
        """Tell every client that this node is about to stop, so that it goes elsewhere."""
        for connection in self._connections:
            connection.leave(reason)

    async def leave(self, reason: str, stop: Callable[[], Awaitable[None]]) -> None:
        """Send every client elsewhere, `stop` the node, and close every connection after its last answer."""
        self.stop_accepting()
        self.announce(reason)
        announced_at = trio.current_time()
        await stop()
        if self._connections:
            # What a client sends before it has read the notice still gets a clear refusal. If it were cut off, the
            # outcome would be unknown.
            await trio.sleep_until(announced_at + SHUTDOWN_GRACE_S)
        await self.close(reason)

    async def disconnect(self, is_affected: Callable[[Link], bool], reason: str) -> None:
        """Close connections, some at a time, after their clients were told to go elsewhere."""
        chosen = [connection for connection in self._connections if is_affected(connection.link)]
        for start in range(0, len(chosen), _DISCONNECT_BATCH):
            some = chosen[start : start + _DISCONNECT_BATCH]
            for connection in some:
                connection.leave(reason)
            await trio.sleep(SHUTDOWN_GRACE_S)
            for connection in some:
                self.log("client.connection.dropped", **self._who(connection.link.peer), reason=reason)
                connection.flush()
                connection.link.close(CLOSE_RESTART, reason)

    async def close(self, reason: str) -> None:
        """Close every connection after what was sent on it, and wait a short time until all are gone."""
        self._closing = True
        self.stop_accepting()
        for connection in tuple(self._connections):
            connection.flush()
            connection.link.close(CLOSE_RESTART, reason)
        with trio.move_on_after(2 * CLOSE_TIMEOUT_S):
            while self._links:
                await self._link_gone.park()

    # ---- inside

    def _router(self, is_tls: bool) -> Router:
        """Return the router for `https://` URLs, which allow only TLS, or that for `http://` URLs."""
        pages = Pages(self.node, self.metrics, self.log)
        ui = Ui(self.ui)
        urls = [url.host for url in self._listeners.urls]
        return Router(
            subprotocol=SUBPROTOCOL,
            answer=lambda request: ui.answer(request) or pages.answer(request),
            hosts=(*urls, *self.hosts),
            origins=frozenset(self.origins),
            max_message_bytes=frame_bytes_max(self.node.max_request_bytes),
            on_refused=self._on_refused,
            on_answered=self._on_answered,
            # Only the hello of a native client says whether it is an operator.
            why_full=lambda peer, is_native: "" if is_native else self._why_full(host_of(peer)),
            tls=self.tls,
            certified_hosts=self.certified_hosts,
            allows_plain=not is_tls,
            requires_certificate=self.requires_certificate and is_tls,
            waives_certificate=lambda: self.is_login_enough and self.node.is_auth_on,
            handlers=self.handlers,
            allowed=AllowedNames(self.allowed_hosts, flags="--client-cert-allowed"),
            check_key=self.check_key,
            http2=ByteLink,
            api=JsonLink,
            is_api=is_api,
            has_page=self.ui != "off",
            lets_page_call=self.ui == "on",
        )

    async def _accept(self, nursery: trio.Nursery, routers: Mapping[bool, Router]) -> None:
        def on_accept(url: Url, sock: socket.socket) -> None:
            peer = peer_name(sock)
            if self._handshakes.admits(host_of(peer)):
                self._handshakes.add(host_of(peer))
                nursery.start_soon(self._handshake, sock, peer, routers[url.is_tls], name="connection")
            else:
                self._refuse_socket(sock)

        with self._accepting:
            async with trio.open_nursery() as listening:
                self._listeners.accept(listening, on_accept, self._on_pause)
        self._listeners.close()

    def _why_full(self, address: str) -> str:
        admitted = self._admitted
        if admitted.admits(address):
            return ""
        rest = ", and keeps the last for other addresses" if admitted.count < admitted.limit else ""
        return f"{_TOO_MANY}: this member takes {admitted.limit}{rest}: see 'coord clients'"

    def _on_pause(self, url: Url, why: str, pause_s: float) -> None:
        self.log("client.listener.paused", url=str(url), error=why, ms=pause_s * 1000)

    def _refuse_socket(self, sock: socket.socket) -> None:
        self._on_refused(peer_name(sock), 503, f"{_TOO_MANY} without a handshake")
        with suppress(OSError), sock:
            sock.send(_FULL)

    async def _handshake(self, sock: socket.socket, peer: str, router: Router) -> None:
        address = host_of(peer)
        operator = None
        try:
            if (link := await router.route(sock)) is None:
                return
            if (why := self._why_full(address)) and (operator := await self._admit_operator(link, why)) is None:
                return
        except Exception as error:
            self.log("client.connection.failed", peer=peer, error=repr(error))
            return
        finally:
            self._handshakes.remove(address)
        if operator is None:
            self._admitted.add(address)
        try:
            await self.serve_link(link, operator)
        finally:
            if operator is None:
                self._admitted.remove(address)
            else:
                self._operators.remove(link)

    async def _admit_operator(self, link: Link, why_full: str) -> ClientHello | None:
        """S47: return the hello of an operator, who gets a reserved place. Refuse anybody else, and return None."""
        link.budget = self.budget  # type: ignore[misc]  # as in `serve_link`
        async with AsyncExitStack() as refusal:
            refusal.push_async_callback(link.aclose, CLOSE_TRY_LATER, why_full)
            with trio.move_on_after(OPERATOR_HELLO_TIMEOUT_S), suppress(LinkClosed):
                data = await link.recv()
                message = decode_message(data) if len(data) <= SHORT_MESSAGE_BYTES else None
                if (
                    isinstance(message, ClientHello)
                    and (is_operator(message.name) or isinstance(link, PageLink))
                    and self._operators.add(link, trio.current_time())
                ):
                    refusal.pop_all()
                    return message
            self._on_refused(link.peer, 503, why_full)
        return None

    def _on_replaced(self, link: Link) -> None:
        reason = f"{_TOO_MANY}: another operator needs this one"
        self.log("client.connection.dropped", **self._who(link.peer), reason=reason)
        link.close(CLOSE_TRY_LATER, reason)

    async def _isolate(self, link: Link, client_hello: ClientHello | None) -> None:
        """Serve one connection. An error in any of its tasks ends it alone, unless log or store has failed (law 7)."""
        try:
            await self._serve_connection(link, client_hello)
        except* NodeError:
            link.abort()  # closing would wait for the client
            raise
        except* OSError as group:
            # The kernel was short of something, such as memory to poll this socket.
            error = group.exceptions[0]
            self._on_refused(link.peer, 503, getattr(error, "strerror", None) or str(error))
            link.close(CLOSE_TRY_LATER, _TOO_MANY)
        except* Exception as group:
            self.log("client.connection.failed", peer=link.peer, error=", ".join(map(repr, group.exceptions)))
            link.close(CLOSE_INTERNAL, "internal error, see this node's log")

    async def _serve_connection(self, link: Link, client_hello: ClientHello | None) -> None:
        metrics = self.metrics
        if self._closing:
            link.close(CLOSE_TRY_LATER, errors.server_stopped().text)
            return
        connection = self._new_connection(link)
        self._connections[connection] = None
        self._by_peer[link.peer] = connection
        self.connected.add(connection)
        metrics.client_connections_total += 1
        metrics.client_connections = len(self._connections)
        self.log("client.connection.opened", peer=link.peer, connections=len(self._connections))
        try:
            if client_hello is not None and isinstance(connection, Connection):
                connection.handle_hello(client_hello)
            with self.certificates.in_use(link.certificate, link.common_name, link.peer):
                end = await connection.serve()
            if end.end in (LinkEnd.SILENT, LinkEnd.MISUSED):
                self.log("client.connection.dropped", **self._who(link.peer), reason=str(end))
        finally:
            del self._connections[connection]
            self._by_peer.pop(link.peer, None)
            self.connected.remove(connection)
            metrics.client_connections = len(self._connections)
            reason = "" if link.closed is None else str(link.closed)
            self.log("client.connection.closed", peer=link.peer, connections=len(self._connections), reason=reason)

    def _new_connection(self, link: Link) -> Connection | EtcdConnection:
        """Return what serves the link, by the protocol that is spoken on it."""
        node = self.node
        metrics = self.metrics
        message_bytes_max = node.max_request_bytes + _GRPC_OVERHEAD_BYTES
        # The name in a certificate is that of a user, unless a password or a token comes.
        name, key = (link.common_name, link.key) if self.has_certificate_users else ("", b"")
        login = Login(name, address=host_of(link.peer), key=b"" if key == self.own_key else key)
        if isinstance(link, JsonLink):
            server = JsonServer(message_bytes_max, link.plain)
            return JsonConnection(link, node, server, JsonEncoding(node), metrics, login)
        if isinstance(link, ByteLink):
            return Http2Connection(link, node, Http2Server(message_bytes_max), self._protobuf, metrics, login)
        link.send(
            hello(
                node.cluster_id,
                node.member_id,
                node.name,
                __version__,
                node.max_request_bytes,
                node.max_txn_ops,
                node.choices(),
                node.first_revision(),
            )
        )
        is_read_only = self.ui == "read-only" and isinstance(link, PageLink)
        return (ReadOnlyConnection if is_read_only else Connection)(link, node, self._heads, self.log, metrics, login)

    def _on_refused(self, peer: str, status: int, reason: str) -> None:
        self.metrics.client_refused_total += 1
        self.log("client.connection.refused", peer=peer, status=status, reason=reason)

    def _who(self, peer: str) -> dict[str, str | None]:
        """Return the fields of an event that name the client at this address."""
        connection = self._by_peer.get(peer)
        if connection is None:
            return {"client": None, "user": None, "peer": peer}
        user = next((login.name for login in connection.logins() if login.name), None)
        return {"client": connection.name or None, "user": user, "peer": peer}

    def _on_evicted(self, peer: str, held_bytes: int, total_bytes: int) -> None:
        self.log("client.connection.evicted", **self._who(peer), held_bytes=held_bytes, total_bytes=total_bytes)

    def _on_answered(self, peer: str, path: str, status: int) -> None:
        self.log("http.request.served", peer=peer, path=path, status=status)
