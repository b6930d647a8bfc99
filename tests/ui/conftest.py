"""One browser and one cluster for all tests. Each test has keys of its own, and leaves all nodes running."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page

import coord
from tests.integration.processes import ProcessCluster
from tests.ui.harness import PATIENCE_S, chromium, page_of, three_nodes, users_site


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    with chromium() as browser:
        yield browser


@pytest.fixture(scope="session")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The origin of a user's own site, which the nodes allow."""
    with users_site(tmp_path_factory.mktemp("site")) as origin:
        yield origin


@pytest.fixture(scope="session")
def shared_nodes(tmp_path_factory: pytest.TempPathFactory, site: str) -> Iterator[ProcessCluster]:
    with three_nodes(tmp_path_factory.mktemp("nodes"), f"--cors={site}", "--log-level=info") as cluster:
        yield cluster


@pytest.fixture
def nodes(shared_nodes: ProcessCluster) -> ProcessCluster:
    shared_nodes.restore()
    return shared_nodes


@pytest.fixture
def client(nodes: ProcessCluster) -> Iterator[coord.BlockingClient]:
    with coord.connect_sync(nodes.endpoints, timeout=PATIENCE_S) as client:
        yield client


@pytest.fixture
def page(browser: Browser, nodes: ProcessCluster) -> Iterator[Page]:
    with page_of(browser, nodes["n1"]) as page:
        yield page
