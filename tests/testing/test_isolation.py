"""No way leads from a test with coord's fixtures to the developer's cluster."""

from __future__ import annotations

import pytest

import coord
from coord.client.connection.endpoints import ENDPOINTS_DEFAULT
from coord.testing.isolation import endpoints_named_by
from coord.testing.local_node import local_node
from tests.integration.cluster import NodeProcess

TESTS = """
import asyncio, os, coord, pytest

PROFILE = os.environ["COORD_PROFILE"]
connected = coord.connect_sync(os.environ["SHOP"], profile="", timeout=60)
connected.put("at import", b"")
opening = coord.connect(os.environ["SHOP"], profile="")
loop = asyncio.new_event_loop()
opened = []

async def serve():
    async with coord.connect(timeout=60) as client:
        opened.append(client)
        loop.stop()
        await asyncio.Event().wait()

def refused():
    return pytest.raises(coord.errors.ConnectionFailed, match="must not reach")

def test_before():
    opened.append(loop.create_task(serve()))
    loop.run_forever()

def test_node(coord_endpoints):
    connected.put("redirected", b"")
    for use in (
        lambda: asyncio.run(opening.__aenter__()),
        lambda: loop.run_until_complete(opened[1].put("leak", b"")),
    ):
        with refused():
            use()
    with coord.connect_sync(timeout=60) as client:
        client.put("own", b"")

def test_late(request):
    request.getfixturevalue("coord_endpoints")
    connected.put("redirected", b"")

async def test_simulated(coord_cluster):
    for use in (
        lambda: connected.put("leak", b""),
        lambda: connected.queue("leak").put(b""),
        lambda: connected.queue("leak").get(),
        lambda: connected.watch("leak"),
        connected.session().__enter__,
        connected.lock("leak").acquire,
        lambda: coord.connect_sync(profile=PROFILE).put("leak", b""),
    ):
        with refused():
            use()
    async with coord_cluster.client() as client:
        await client.put("own", b"")

def test_without_fixtures():
    connected.put("on purpose", b"")
    opened[0].cancel()
    loop.run_until_complete(asyncio.wait(opened[:1]))
"""


@pytest.mark.slow
def test_clients_from_before_the_test_are_refused_or_redirected(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    with local_node() as endpoint, coord.connect_sync(endpoint, timeout=60) as real:
        monkeypatch.setenv("COORD_PROFILE", str(pytester.makefile(".toml", f'endpoints = ["{endpoint}"]')))
        monkeypatch.setenv("SHOP", endpoint.replace("127.0.0.1", "localhost"))
        monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
        pytester.makepyfile(TESTS)
        pytester.runpytest_subprocess("-p", "coord.testing.pytest_plugin", timeout=120).assert_outcomes(passed=5)
        assert [pair.key for pair in real.range("", prefix=True)] == [b"at import", b"on purpose"]


def test_the_default_endpoint_counts_and_a_broken_profile_does_no_harm() -> None:
    variables = {"COORD_ENDPOINTS": "https://n1:1", "COORD_PROFILE": "absent.toml"}
    assert endpoints_named_by(variables) == {ENDPOINTS_DEFAULT, "n1:1"}


OF_A_FACTORY = """
import asyncio, os, coord, pytest

def create_app():
    return coord.connect_sync(os.environ["REAL"], timeout=60)

async def open_async():
    async with coord.connect(os.environ["REAL"], timeout=60) as client:
        await client.put("async", b"")

@pytest.fixture
def prepared(coord_endpoints):
    asyncio.run(open_async())

@pytest.fixture(scope="session")
def shared():  # it ends with the last test, which has no marker
    with create_app() as client:
        yield
        client.put("ended", b"")

@pytest.mark.coord_allow(os.environ["REAL"])
def test_allowed(prepared, shared):
    with create_app() as client:
        client.put("allowed", b"")

def test_refused(coord_endpoints):
    for use in (lambda: create_app().put("leak", b""), lambda: asyncio.run(open_async())):
        with pytest.raises(coord.ConnectionFailed, match=r"must not reach 127.1:.*coord_allow"):
            use()

def test_pinned(coord_endpoints, monkeypatch):
    monkeypatch.setattr("coord.testing.isolation._is_local", lambda host: host == "localhost")
    with pytest.raises(coord.ConnectionFailed, match="must not reach"):
        coord.connect_sync(os.environ["REAL"].replace("127.1", "localhost") + " at 127.0.0.1").put("leak", b"")

@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_local(coord_endpoints, host):
    with coord.connect_sync(os.environ["REAL"].replace("127.1", host), timeout=60) as client:
        client.put("local", b"")
"""


@pytest.mark.slow
@pytest.mark.nightly
def test_a_client_that_a_function_makes_reaches_another_host_only_if_allowed(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = NodeProcess(pytester.mkdir("real"), flags=("--host-whitelist=127.1",))
    with node, coord.connect_sync(node.endpoint) as client:
        monkeypatch.setenv("REAL", node.endpoint.replace("127.0.0.1", "127.1"))  # to coord, the name of a host
        pytester.makepyfile(OF_A_FACTORY)
        pytester.runpytest_subprocess("--strict-markers").assert_outcomes(passed=5)
        assert [pair.key for pair in client.range("", prefix=True)] == [b"allowed", b"async", b"ended", b"local"]
