"""Serves the web page at `/ui`, and keeps its connections from writing if the page is read-only."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from importlib.resources import files
from importlib.resources.abc import Traversable
from typing import Any, Final

from attrs import define

from coord.errors import PermissionDenied
from coord.protocol.id_run import Ids
from coord.protocol.requests import Trait, methods_with
from coord.server.clients.connection import Connection
from coord.transport.http import HttpRequest, HttpResponse

PATH: Final = "/ui"
_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
)
"""The page's Content-Security-Policy. Requiring Trusted Types without allowing any policy makes the browser refuse to
parse any string as HTML. `form-action 'none'` keeps a password out of the URL, even if no script handles the form."""
_HEADERS: Final = (
    ("Content-Security-Policy", _POLICY),
    ("X-Frame-Options", "DENY"),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "no-referrer"),
    # Make the browser revalidate each file, so that after an upgrade it does not mix scripts from two releases.
    ("Cache-Control", "no-cache"),
)
_CONTENT_TYPES: Final = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}
_TO_PAGE: Final = HttpResponse(302, b"the page is at /ui\n", headers=(("Location", f".{PATH}"), ("Vary", "Accept")))
_NO_FILE: Final = HttpResponse(404, b"no such file: the page is at /ui\n", headers=_HEADERS)
_OFF: Final = HttpResponse(404, b"this node serves no page: see --ui\n")

READING: Final = methods_with(Trait.READING)
"""The methods that the web page may call under `--ui read-only`. This is an allowlist, because some methods that are
not writes still change things: a new method is refused until it is marked with `Trait.READING`."""


@define
class Ui:
    """Serves the static files of the web page. `mode` is the value of `--ui`."""

    mode: str

    def __attrs_post_init__(self) -> None:
        # Load and cache the files at startup, because `pip install` may replace them while this release is still
        # running.
        _responses(self.mode)

    def answer(self, request: HttpRequest) -> HttpResponse | None:
        """Return a file of the page, or None if the request is for something else."""
        if request.method not in ("GET", "HEAD"):
            return None
        if request.path == PATH or request.path.startswith(f"{PATH}/"):
            return _responses(self.mode).get(request.path, _OFF if self.mode == "off" else _NO_FILE)
        if request.path == "/" and self.mode != "off" and "text/html" in request.headers.get("accept", "").lower():
            return _TO_PAGE
        return None


@cache
def _responses(mode: str) -> Mapping[str, HttpResponse]:
    """Return the response for each file of the web page, by URL path.

    A request is only looked up in this table, and never in the file system, so path traversal is impossible.
    """
    if mode == "off":
        return {}
    bodies = dict(_read(files("coord") / "ui", PATH))
    index = bodies.pop(f"{PATH}/index.html").replace(b'data-ui="on"', f'data-ui="{mode}"'.encode())
    page = HttpResponse(200, index, _CONTENT_TYPES["html"], _HEADERS)
    # The page's links are relative, because a proxy may add a path prefix. At `/ui` without a trailing slash they would
    # resolve one level too high, so that URL gets a copy with adjusted links.
    above = HttpResponse(200, index.replace(b'="./', f'=".{PATH}/'.encode()), _CONTENT_TYPES["html"], _HEADERS)
    return {PATH: above, f"{PATH}/": page, f"{PATH}/index.html": page} | {
        path: HttpResponse(200, body, _CONTENT_TYPES[path.rpartition(".")[2]], _HEADERS)
        for path, body in bodies.items()
    }


def _read(directory: Traversable, path: str) -> Iterator[tuple[str, bytes]]:
    for entry in directory.iterdir():
        if entry.is_dir():
            yield from _read(entry, f"{path}/{entry.name}")
        elif entry.name.rpartition(".")[2] in _CONTENT_TYPES:
            yield f"{path}/{entry.name}", entry.read_bytes()


class ReadOnlyConnection(Connection):
    """A connection from the web page under `--ui read-only`, which refuses writes before they reach the node."""

    __slots__ = ()

    def submit_writes(self, client: int, low: int, ids: Ids, body: bytes, decoded: list[Any]) -> bool:
        """Refuse all writes."""
        self._deny([request_id for request_id, _ in ids])
        return False

    def submit_requests(self, requests: Sequence[tuple[int, int, int, list[Any]]]) -> None:
        """Pass on the requests that only read, and refuse the others."""
        super().submit_requests([request for request in requests if request[1] in READING])
        if denied := [request[0] for request in requests if request[1] not in READING]:
            self._deny(denied)

    def _deny(self, ids: list[int]) -> None:
        # If a denied request reuses the id of a pending one, answer with id 0. Otherwise the client would take the
        # refusal for the response to the pending request.
        error = PermissionDenied(
            "coord: this node's web UI is read-only: to allow changes, start the node with --ui on"
        )
        self.refuse([0 if request_id in self.open else request_id for request_id in ids], error)
