"""Tests with a cluster run alike beside pytest-trio, anyio's plugin and pytest-asyncio, whatever their modes."""

from __future__ import annotations

import pytest

pytestmark = pytest.mark.slow

SIMULATED = """
import pytest, trio

pytestmark = pytest.mark.coord_cluster(size=1)
ended = []

@pytest.fixture
async def client(coord_cluster):
    async with coord_cluster.client() as client:
        yield client
    ended.append("client")

@pytest.fixture
def wrapped(client):
    yield [client]
    ended.append("wrapped")

async def test_plain(coord_cluster):
    began = trio.current_time()
    await coord_cluster.advance(3)
    assert trio.current_time() - began == pytest.approx(3)

class TestInAClass:
    @pytest.fixture
    async def revision(self, wrapped):
        assert isinstance(self, TestInAClass)
        return await wrapped[0].put("k", b"v")

    async def test_fixtures(self, revision, client):
        assert (await client.get("k")).mod_revision == revision

def test_that_its_fixtures_have_ended():
    assert ended == ["wrapped", "client"]
"""
ON_ASYNCIO = """
import asyncio, coord, pytest

@pytest.fixture
async def client(coord_endpoints):
    async with coord.connect(coord_endpoints) as client:
        yield client

async def test_both_loops(client):
    assert await client.get("k") is None
    await client.put("k", b"v")
"""
TRIO = ("-p", "trio")
ANYIO = ("-p", "anyio")
ASYNCIO = ("-p", "asyncio", "-o", "asyncio_default_fixture_loop_scope=function")
ALL_TRIO = ("-o", "trio_mode=true")
ALL_ANYIO = ("-o", "anyio_mode=auto")
ALL_ASYNCIO = ("-o", "asyncio_mode=auto")


def run(pytester: pytest.Pytester, test: str, *options: str) -> pytest.RunResult:
    """Run a test in a process of its own, because these plugins change Trio and asyncio."""
    pytester.makepyfile(test)
    return pytester.runpytest_subprocess("-p", "coord.testing.pytest_plugin", "-p", "no:cacheprovider", *options)


@pytest.fixture(autouse=True)
def only_named_plugins(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")


@pytest.mark.nightly
@pytest.mark.parametrize(
    "options",
    [
        (),
        (*TRIO, *ALL_TRIO),
        (*ANYIO, *ALL_ANYIO),
        (*ASYNCIO, *ALL_ASYNCIO),
        (*TRIO, *ANYIO, *ASYNCIO),
        (*TRIO, *ANYIO, *ASYNCIO, *ALL_TRIO, *ALL_ANYIO, *ALL_ASYNCIO),
    ],
    ids=["none", "trio", "anyio", "asyncio", "all, not automatic", "all, automatic"],
)
def test_simulated_clusters(pytester: pytest.Pytester, options: tuple[str, ...]) -> None:
    run(pytester, SIMULATED, *options).assert_outcomes(passed=3)


@pytest.mark.nightly
def test_the_nursery_of_pytest_trio(pytester: pytest.Pytester) -> None:
    test = """
import pytest, trio

@pytest.mark.coord_cluster(size=1)
async def test_it(coord_cluster, nursery):
    nursery.start_soon(trio.sleep_forever)
"""
    run(pytester, test, *TRIO).assert_outcomes(passed=1)


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize(
    ("options", "runs"),
    [((*TRIO, *ALL_TRIO), 1), ((*ANYIO, *ALL_ANYIO), 2), ((*ASYNCIO, *ALL_ASYNCIO), 1)],
    ids=["trio", "anyio", "asyncio"],
)
def test_real_nodes(pytester: pytest.Pytester, options: tuple[str, ...], runs: int) -> None:
    run(pytester, ON_ASYNCIO, "-W", "error", *options).assert_outcomes(passed=runs)
