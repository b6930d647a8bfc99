from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from tests.docs.test_examples import Access
from tests.docs.test_walkthrough import Shell
from tests.integration.cluster import NodeProcess
from tests.integration.test_init_and_join import Host

TEAMS = (f"team{number}" for number in count())


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a node for all examples of a test file."""
    node = NodeProcess(tmp_path_factory.mktemp("examples"))
    try:
        node.start()
        yield node.endpoint
        assert node.terminate() == 0
        node.log()
    finally:
        node.cleanup()


@pytest.fixture(scope="session")
def shared_host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    """A cluster from `coord init`, for all teams."""
    with closing(Host(tmp_path_factory.mktemp("shared") / "host")) as host:
        host.start("init")
        host.tokens()
        yield host


@pytest.fixture(scope="module")
def team(shared_host: Host) -> Access:
    """The profile of a new user with a namespace, for all examples of a test file."""
    name = next(TEAMS)
    path = shared_host.place / f"{name}.toml"
    assert shared_host.run("user", "add", name, f"--namespace={name}/", f"--save-profile={path}") == 0
    return {"COORD_PROFILE": str(path)}


@pytest.fixture(params=["open", pytest.param("team", marks=pytest.mark.nightly)])
def access(request: pytest.FixtureRequest) -> Access:
    """Runs an example twice: on a node without users, as those of `make cluster` are, and as a team."""
    if request.param == "team":
        return dict(request.getfixturevalue("team"))
    return {"COORD_ENDPOINTS": request.getfixturevalue("endpoint")}


@pytest.fixture
def client_shell(shell: Shell, access: Access) -> Shell:
    """A shell that has the variables of `access`."""
    for name, value in access.items():
        shell.run(f"export {name}={value}")
    return shell


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    """A shell in an empty directory. What it has started ends with the test."""
    shell = Shell(tmp_path)
    try:
        yield shell
    finally:
        shell.run("kill -9 $(jobs -p); wait")
        shell.close()
