"""Serves a mirror's lag and progress as Prometheus metrics."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from socket import AF_INET6

from coord.client.connection.endpoints import parse_endpoint
from coord.command_base.errors import CommandError
from coord.copying.mirror.engine import Mirror

_READ_TIMEOUT_S = 5.0
"""The socket timeout for a metrics request. Requests are served one at a time, so a slow client must not block the
next."""


def page(mirror: Mirror) -> str:
    """Return the metrics as Prometheus reads them."""
    lag = mirror.lag
    lines = []
    for name, kind, value, meaning in (
        ("lag_seconds", "gauge", lag.seconds(time.monotonic()), "Seconds that the target may lag behind the source."),
        ("lag_revisions", "gauge", lag.revisions, "Revisions of the source that may not be copied yet."),
        ("revision", "gauge", lag.revision, "The target has all changes of the source up to this revision."),
        ("changes_total", "counter", mirror.written, "Keys that were put or deleted in the target."),
    ):
        lines += [f"# HELP coord_mirror_{name} {meaning}", f"# TYPE coord_mirror_{name} {kind}"]
        lines.append(f"coord_mirror_{name} {value}")
    return "\n".join(lines) + "\n"


@contextmanager
def served(address: str, mirror: Mirror) -> Iterator[None]:
    """Serve the metrics at `host:port`, or nowhere if that is empty. Raises `CommandError` if it cannot be used."""
    if not address:
        yield
        return

    class Handler(BaseHTTPRequestHandler):
        timeout = _READ_TIMEOUT_S

        def do_GET(self) -> None:
            if self.path != "/metrics":
                self.send_error(404, "the metrics are at /metrics")
                return
            body = page(mirror).encode()
            self.send_response(200)
            self.send_header("Content-Type", "text/plain; version=0.0.4")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:  # noqa: A002
            """Disable the access log, because Prometheus scrapes every few seconds."""

    class Server(HTTPServer):
        def handle_error(self, request: object, client_address: object) -> None:
            """Ignore errors such as a client that has disconnected, instead of printing a traceback."""

    try:
        where = parse_endpoint(address)
        Server.address_family = AF_INET6 if ":" in where.host else Server.address_family
        server = Server((where.host, where.port), Handler)
    except (OSError, ValueError) as error:
        raise CommandError(f"--metrics={address}: {getattr(error, 'strerror', None) or error}") from None
    thread = threading.Thread(target=server.serve_forever, daemon=True)
    thread.start()
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
