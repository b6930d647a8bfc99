"""Three real nodes, and the Chromium on the PATH with a page of one of them. It needs the extra `ui`."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from playwright.sync_api import Browser, Page, sync_playwright

from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster

_FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]
_NO_NODE = "WebSocket connection to"
"""The browser itself logs this while a node is down. No page can prevent that."""


@contextmanager
def three_nodes(directory: Path, *flags: str) -> Iterator[ProcessCluster]:
    cluster = ProcessCluster(directory, 3, flags)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.cleanup()


@contextmanager
def chromium() -> Iterator[Browser]:
    path = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
    assert path, "needs Chromium on the PATH: apt-get install chromium"
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=path, args=_FLAGS) as browser:
        yield browser


@contextmanager
def page_of(browser: Browser, node: NodeProcess, route: str = "", **options: Any) -> Iterator[Page]:
    """Open a node's page in a fresh profile. At the end, fail if the console has an error."""
    errors: list[str] = []
    with browser.new_context(**options) as context:
        page = context.new_page()
        page.on("pageerror", lambda error: errors.append(f"{error}\n{error.stack}"))
        page.on("console", lambda message: errors.append(message.text) if message.type == "error" else None)
        page.goto(f"http://{node.endpoint}/ui{route}")
        try:
            yield page
        finally:
            # Also after another failure, which an error in the console may explain.
            assert not [error for error in errors if not error.startswith(_NO_NODE)]
