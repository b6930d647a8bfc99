"""Three real nodes, and the Chromium on the PATH with a page of one of them. It needs the extra `ui`."""

from __future__ import annotations

import select
import shutil
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from importlib.resources import files
from pathlib import Path
from socketserver import BaseRequestHandler
from typing import Any

from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster

PATIENCE_S = 60.0
"""The limit of each wait. Only a test that fails reaches it, so it can suit the slowest machine."""
_FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    # Each window would load the pop-ups of its address bar, which cost more than the page does.
    "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup",
]
_NO_NODE = "WebSocket connection to"
"""The browser itself logs this while a node is down. No page can prevent that."""


@contextmanager
def three_nodes(directory: Path, *flags: str) -> Iterator[ProcessCluster]:
    cluster = ProcessCluster(directory, 3, flags)
    try:
        cluster.start()
        cluster.wait_for_version()
        yield cluster
    finally:
        cluster.cleanup()


@contextmanager
def chromium() -> Iterator[Browser]:
    path = next(filter(None, map(shutil.which, ("chromium", "chromium-browser"))), None)
    assert path, "needs Chromium on the PATH: apt-get install chromium"
    expect.set_options(timeout=1000 * PATIENCE_S)
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=path, args=_FLAGS) as browser:
        yield browser


def users_site(directory: Path) -> AbstractContextManager[str]:
    """Serve an empty page beside the files that docs/monitoring.md says to copy. Yield its origin."""
    for name in ("coord.js", "connection.js", "cbor.js"):
        (directory / name).write_bytes((files("coord") / "ui" / name).read_bytes())
    (directory / "index.html").write_text('<!doctype html><link rel="icon" href="data:,">')
    return _serving(partial(SimpleHTTPRequestHandler, directory=directory))


def proxy(node: NodeProcess, path: bytes) -> AbstractContextManager[str]:
    """Pass on to a node what is below `path`, and nothing else. Yield the proxy's origin."""
    host, _, port = node.endpoint.rpartition(":")

    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection((host, int(port))) as upstream:
                other = {self.request: upstream, upstream: self.request}
                while data := (source := select.select(list(other), [], [])[0][0]).recv(65_536):
                    if source is self.request and data.startswith(b"GET "):
                        if not data.startswith(b"GET %b/" % path):
                            return
                        data = data.replace(path, b"", 1)
                    other[source].sendall(data)

    return _serving(Handler)


@contextmanager
def _serving(handler: Callable[..., BaseRequestHandler]) -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


@contextmanager
def page_at(browser: Browser, url: str, **options: Any) -> Iterator[Page]:
    """Open a page in a fresh profile. At the end, fail if the console has an error, or a script opened an alert."""
    errors: list[str] = []
    with browser.new_context(**options) as context:
        page = context.new_page()
        page.set_default_timeout(1000 * PATIENCE_S)
        page.on("pageerror", lambda error: errors.append(f"{error}\n{error.stack}"))
        page.on("console", lambda message: errors.append(message.text) if message.type == "error" else None)
        page.on("dialog", lambda dialog: (errors.append(f"an alert: {dialog.message}"), dialog.dismiss()))
        page.goto(url)
        try:
            yield page
        finally:
            # Also after another failure, which an error in the console may explain.
            errors = [error for error in errors if not error.startswith(_NO_NODE)]
            assert not errors, errors


def page_of(browser: Browser, node: NodeProcess, route: str = "", **options: Any) -> AbstractContextManager[Page]:
    return page_at(browser, f"http://{node.endpoint}/ui{route}", **options)


def show(page: Page, route: str) -> None:
    """Follow a link within the page, and wait until all of its view has loaded."""
    page.evaluate(
        """(route) => location.hash === route || new Promise((resolve) => {
          addEventListener("hashchange", resolve, { once: true });
          location.hash = route;
        })""",
        route,
    )
    expect(page.locator("main")).to_be_visible()
    expect(page.locator(".loading")).to_have_count(0)


def press(page: Page, button: str) -> None:
    page.get_by_role("button", name=button, exact=True).last.click()


def log_in(page: Page, user: str, password: str) -> None:
    page.get_by_label("User").fill(user)
    page.get_by_label("Password").fill(password)
    page.keyboard.press("Enter")
