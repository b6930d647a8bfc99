from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster
from tests.integration.recorded import keep_run
from tests.integration.releases import EACH_EARLIER, EARLIER, ELEVENTH, LAST, Release, unpack


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    """A node that does not run yet. After the test, the log of its last run is checked against the catalogue."""
    node = NodeProcess(tmp_path)
    try:
        yield node
        keep_run([node])
    finally:
        node.cleanup()
    node.log()


MakeCluster = Callable[..., ProcessCluster]


@contextmanager
def clusters(directory: Path) -> Iterator[MakeCluster]:
    """Yield a function that makes clusters whose nodes do not run yet. At the end, their logs are checked."""
    made: list[ProcessCluster] = []

    def make(size: int = 3, *flags: str, has_proxies: bool = False) -> ProcessCluster:
        cluster = ProcessCluster(directory, size, flags, has_proxies)
        made.append(cluster)
        return cluster

    try:
        yield make
    finally:
        for cluster in made:
            cluster.cleanup()
    for cluster in made:
        for node in cluster.nodes.values():
            if node.lives:
                node.log()


@pytest.fixture
def make_cluster(tmp_path: Path) -> Iterator[MakeCluster]:
    """A function that makes clusters for this test."""
    with clusters(tmp_path) as make:
        yield make


@pytest.fixture(scope="module")
def made_once(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[ProcessCluster]:
    """Three nodes that the tests of a module share. They are behind relays if the module asks for it."""
    directory = tmp_path_factory.mktemp("shared")
    with clusters(directory) as make:
        yield make(3, has_proxies=getattr(request.module, "HAS_RELAYS", False))
    if not request.session.testsfailed:  # the logs may explain the failure
        shutil.rmtree(directory)


@pytest.fixture
def shared(made_once: ProcessCluster) -> ProcessCluster:
    """The module's three nodes, all running again, whatever the tests before did to them."""
    made_once.restore()
    return made_once


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> ProcessCluster:
    """Three running nodes."""
    cluster = make_cluster()
    cluster.start()
    return cluster


@pytest.fixture(scope="session", params=EACH_EARLIER)
def earlier(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Release:
    """Each earlier release, to make data with."""
    return unpack(EARLIER[request.param], tmp_path_factory.mktemp("earlier"))


@pytest.fixture(scope="session")
def lowering(tmp_path_factory: pytest.TempPathFactory) -> Release:
    """Release 1.0, the newest that can give a cluster a version below 7."""
    return unpack(ELEVENTH, tmp_path_factory.mktemp("lowering"))


@pytest.fixture(scope="session")
def last(tmp_path_factory: pytest.TempPathFactory) -> Release:
    """The last release, whose members and programs run beside today's."""
    return unpack(LAST, tmp_path_factory.mktemp("last"))
