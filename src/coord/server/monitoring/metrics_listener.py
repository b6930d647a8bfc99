"""The port of `--listen-metrics-urls`, which serves health checks and metrics but gives no access to keys."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Sequence
from typing import Final

import trio
from attrs import define, field

from coord.config import Url
from coord.limits import METRICS_CONNECTIONS_MAX
from coord.node.core.states import State
from coord.observe.log import Log
from coord.protocol.ops import SUBPROTOCOL
from coord.server.listen_sockets import ListenSockets
from coord.transport.http import AllowedNames, CheckKey, HttpRequest, HttpResponse, Router
from coord.transport.tcp import peer_name

_PAGES: Final = ("livez", "readyz", "health", "metrics", "version")
_HINT: Final = f"this port serves only /{' /'.join(_PAGES)}: clients are served at --advertise-client-urls"


def answer_while_starting(
    request: HttpRequest, why: str = "see its log for the reason", state: State = State.STARTING
) -> HttpResponse:
    """Answer a health check while the node is still starting: `/livez` passes, and everything else gets 503.

    `/livez` must pass, so that a supervisor does not restart a node that is only waiting for the other members.
    """
    if request.path.startswith("/livez"):
        return HttpResponse(200, b"ok\n")
    return HttpResponse(503, f"this node is {state}: {why}\n".encode())


@define(eq=False)
class MetricsListener:
    """Serves only the HTTP pages for health checks and metrics.

    Call `listen`, then `serve`, which may be cancelled and called again, and finally `close`.
    """

    log: Log
    tls: Callable[[], ssl.SSLContext] | None = None
    requires_certificate: bool = False
    """True if `/metrics` needs a certificate at `https://` URLs. Health checks never do."""
    allowed: AllowedNames = field(factory=AllowedNames)
    pages: Callable[[HttpRequest], HttpResponse] = answer_while_starting
    hint: str = _HINT
    """The error text for callers that ask this port for anything other than its pages."""
    accepts_http2: bool = True
    check_key: CheckKey | None = None
    _listeners: ListenSockets = field(factory=ListenSockets)
    _connections: int = 0

    def listen(self, urls: Sequence[Url]) -> list[Url]:
        """Bind every URL. Return them with the ports that were chosen. Raises `ConfigError`."""
        bound = self._listeners.bind(urls)
        for url in bound:
            self.log("http.listener.opened", url=str(url))
        return bound

    async def serve(self) -> None:
        """Answer requests until cancelled."""
        async with trio.open_nursery() as nursery:

            def on_accept(url: Url, sock: socket.socket) -> None:
                if self._connections >= METRICS_CONNECTIONS_MAX:
                    self._on_refused(peer_name(sock), 503, "too many connections")
                    sock.close()
                else:
                    self._connections += 1
                    nursery.start_soon(self._serve_connection, sock, self._router(url.is_tls), name="connection")

            self._listeners.accept(nursery, on_accept, self._on_pause)

    def close(self) -> None:
        """Stop listening."""
        self._listeners.close()

    def _router(self, is_tls: bool) -> Router:
        return Router(
            subprotocol=SUBPROTOCOL,
            answer=self._answer,
            # Accept any `Host` header. Monitoring systems address a node by names that it does not know, and these
            # pages expose no stored data.
            hosts=("*",),
            on_refused=self._on_refused,
            on_answered=lambda peer, path, status: self.log("http.request.served", peer=peer, path=path, status=status),
            why_full=lambda peer, is_native: self.hint,
            accepts_http2=self.accepts_http2,
            tls=self.tls,
            allows_plain=not is_tls,
            requires_certificate=self.requires_certificate and is_tls,
            allowed=self.allowed,
            check_key=self.check_key,
        )

    def _answer(self, request: HttpRequest) -> HttpResponse:
        if request.path.removeprefix("/").partition("/")[0] in _PAGES:
            return self.pages(request)
        return HttpResponse(404, f"{self.hint}\n".encode())

    async def _serve_connection(self, sock: socket.socket, router: Router) -> None:
        peer = peer_name(sock)
        try:
            await router.route(sock)
        except Exception as error:
            self.log("client.connection.failed", peer=peer, error=repr(error))
        finally:
            self._connections -= 1

    def _on_refused(self, peer: str, status: int, reason: str) -> None:
        self.log("client.connection.refused", peer=peer, status=status, reason=reason)

    def _on_pause(self, url: Url, why: str, pause_s: float) -> None:
        self.log("client.listener.paused", url=str(url), error=why, ms=pause_s * 1000)
