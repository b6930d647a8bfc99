"""One browser and one cluster for all tests. Each test has keys of its own, and leaves all nodes running."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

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


@pytest.fixture
def root(nodes: ProcessCluster, client: coord.BlockingClient) -> Iterator[coord.BlockingClient]:
    """A client of `root` while authentication is on. The user `guest` has no role."""
    with suppress(coord.errors.FailedPrecondition):  # an earlier test has added them
        for user in ("root", "guest"):
            client.user_add(user, f"password of {user}")
        client.role_add("root")
        client.user_grant("root", "root")
    client.auth_enable(insecure=True)
    with coord.connect_sync(nodes.endpoints, user="root", password="password of root", timeout=PATIENCE_S) as root:
        yield root
        root.auth_disable()
        for user in ("root", "guest"):
            root.user_delete(user)
        root.role_delete("root")
