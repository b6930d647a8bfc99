"""Under coord's fixtures, a client that a module has made talks to their node, anew for each test."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from textwrap import dedent

import pytest

import coord
from coord.testing.local_node import empty, local_node
from tests.integration.test_init_and_join import Host

pytestmark = pytest.mark.slow

APP = """
import coord
from dataclasses import dataclass

@dataclass(frozen=True)
class Limits:
    rate: int = 1

client = coord.connect_sync(timeout=60)
"""
TESTS = """
import os, pickle, threading, time, coord, pytest

def keys(endpoint):
    with coord.connect_sync(endpoint, profile="", namespace="", timeout=60) as other:
        return [pair.key for pair in other.range("", prefix=True)]

def refused(why):
    return pytest.raises(coord.errors.ConnectionFailed, match=f"must not reach .*{why}")
"""


@pytest.fixture(scope="module")
def real_node() -> Iterator[str]:
    with local_node() as endpoint:
        yield endpoint


@pytest.fixture
def real(real_node: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[coord.BlockingClient]:
    """A client of the developer's cluster, which the shell names."""
    empty(real_node)
    monkeypatch.setenv("COORD_ENDPOINTS", real_node)
    with coord.connect_sync(real_node, timeout=60) as client:
        yield client


@pytest.fixture(autouse=True)
def no_other_plugins(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")


def passes(pytester: pytest.Pytester, tests: str, app: str = "") -> None:
    """Run tests beside the module `app`. All must pass."""
    pytester.makepyfile(app=APP + dedent(app), test_app=TESTS + dedent(tests))
    result = pytester.runpytest_subprocess("-p", "coord.testing.pytest_plugin", "-W", "error", timeout=180)
    result.assert_outcomes(passed=tests.count("def test_"))


def keys(client: coord.BlockingClient) -> list[bytes]:
    return [pair.key for pair in client.range("", prefix=True)]


def test_what_a_module_has_made_uses_the_node(pytester: pytest.Pytester, real: coord.BlockingClient) -> None:
    before = real.put("real", b"")
    app = """
        lock = client.lock("kept", wait=0)
        jobs = client.queue("jobs")

        @client.lock("account/{number}", wait=0)
        def pay(number):
            client.put("paid", b"", fence=coord.current_lock())
    """
    tests = """
        import asyncio, app

        def use(node):
            assert app.client.endpoints == [node]
            assert app.client.counters.calls == 0
            with app.lock:
                assert keys(node)[0].startswith(b"kept/")
            app.pay(7)
            app.jobs.put(b"job")
            assert app.jobs.get(timeout=60) == b"job"
            asyncio.run(hold())
            return keys(node)

        async def hold():
            async with app.lock:
                pass

        found = []

        def test_first(coord_endpoints):
            found.extend(use(coord_endpoints))
            assert b"paid" in found and len(found) == 2

        def test_the_queue_is_declared_again(coord_endpoints):
            assert use(coord_endpoints) == found
    """
    passes(pytester, tests, app)
    assert real.put("real", b"") == before + 1


def test_a_client_that_was_in_use_goes_back_to_its_cluster(
    pytester: pytest.Pytester, real: coord.BlockingClient
) -> None:
    app = """
        for _ in range(50):  # a revision that the node does not reach
            client.put("at import", b"")
        held = client.lock("held", ttl=2).acquire()
        session = client.session(ttl=600).__enter__()
        client.put("until closed", b"", lease=session.lease)
        watch = client.watch("on purpose")
    """
    tests = """
        from app import client, held, session, watch

        def test_with(coord_endpoints):
            assert client._driver.core.revision == 0
            assert client.get("at import", serializable=True) is None
            with client.lock("held", wait=0):
                time.sleep(3)  # the real lock needs renewals meanwhile
            for use in (lambda: watch.next(0.1), watch.close, session.register("api", "here").__enter__, session.close):
                with refused("opened before the test"):
                    use()

        def test_without():
            client.put("on purpose", b"", fence=held)
            assert watch.next(60).events
            watch.close()
            held.release()

        def test_with_again(coord_endpoints):
            assert client.get("on purpose") is None

        def test_close_finds_the_real_session():
            session.check()
            client.close()
    """
    passes(pytester, tests, app)
    assert keys(real) == [b"at import", b"on purpose"]


def test_the_node_gets_no_tls_no_login_and_no_namespace_of_a_profile(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    path = tmp_path / "shop.toml"
    tests = """
        from app import client

        def test_with(coord_endpoints):
            client.put("own", b"")
            assert keys(coord_endpoints) == [b"own"]
            assert not client._driver.core.credentials.user, "the node would accept any login"

        def test_without():
            client.put("on purpose", b"")
    """
    with closing(Host(tmp_path / "host")) as host:
        host.start("init")
        host.tokens()
        assert host.run("user", "add", "shop", "--namespace=shop/", f"--save-profile={path}") == 0
        monkeypatch.setenv("COORD_PROFILE", str(path))
        passes(pytester, tests, "client.put('at import', b'')")
        with coord.connect_sync(timeout=60) as real:
            assert keys(real) == [b"at import", b"on purpose"]


@pytest.mark.nightly
@pytest.mark.usefixtures("real")
def test_only_a_namespace_in_the_code_stays(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COORD_NAMESPACE", "shell/")
    tests = """
        import app

        def test_with(coord_endpoints):
            app.client.put("one", b"")
            app.other.put("two", b"")
            assert keys(coord_endpoints) == [b"code/two", b"one"]

        def test_without():
            assert app.client.namespace == "shell/"
    """
    passes(pytester, tests, "other = coord.connect_sync(namespace='code/', timeout=60)")


@pytest.mark.nightly_but(1)
@pytest.mark.usefixtures("real")
@pytest.mark.parametrize("how", ["at the top", "in a test", "at its first use"])
def test_a_test_meets_no_lock_and_no_session_of_the_one_before(pytester: pytest.Pytester, how: str) -> None:
    get = "functools.cache(lambda: coord.connect_sync(timeout=60))" if how == "at its first use" else "lambda: client"
    tests = f"""
        {"" if how == "in a test" else "import app"}
        left = []

        def leave_held():
            import app
            assert all(lock.is_lost for lock in left)
            left.append(app.get().lock("left", wait=0).acquire())
            return app.get()

        def test_first(coord_endpoints):
            leave_held()

        def test_the_lock_has_ended_with_its_test(coord_node):
            assert keys(coord_node) == []

        def test_second(coord_endpoints):
            leave_held().close()

        def test_third(coord_endpoints):
            leave_held()
    """
    passes(pytester, tests, f"import functools\nget = {get}")


@pytest.mark.nightly
@pytest.mark.parametrize("fixture", ["", "coord_endpoints"], ids=["without the fixture", "with it"])
def test_a_late_import_with_its_own_endpoints_is_redirected(
    pytester: pytest.Pytester, real: coord.BlockingClient, fixture: str
) -> None:
    tests = f"""
        def test_imports({fixture}):
            from app import late
            {"late.put('own', b'')" if fixture else ""}

        def test_node(coord_endpoints):
            from app import late
            late.put("own", b"")
            assert keys(coord_endpoints) == [b"own"]

        async def test_simulated(coord_cluster):
            from app import late
            with refused("request the fixture coord_endpoints"):
                late.put("leak", b"")
    """
    unknown_name = real.endpoints[0].replace("127.0.0.1", "localhost")
    passes(pytester, tests, f"late = coord.connect_sync('{unknown_name}', timeout=60)")
    assert keys(real) == []


@pytest.mark.nightly
@pytest.mark.parametrize("at_top", [True, False], ids=["at the top", "in a test"])
def test_views_follow_the_node_of_each_test(
    pytester: pytest.Pytester, real: coord.BlockingClient, at_top: bool
) -> None:
    for _ in range(50):  # a revision that the node does not reach
        real.put("limits/rate", b"99")
    app = """
        settings = client.settings("limits", Limits).open()
        api = client.discover("api").__enter__()
    """
    tests = f"""
        {"import app" if at_top else ""}

        def follow(rate):
            import app
            known = app.settings.current
            assert known.rate == 1 and not list(app.api)
            app.client.put("limits/rate", b"%d" % rate)
            assert app.settings.changed(known, timeout=60).rate == rate
            version = app.api.version
            app.client.session().__enter__().register("api", "own").__enter__()
            assert [one.address for one in app.api.changed(version, timeout=60)] == ["own"]

        def test_first(coord_endpoints):
            follow(2)

        def test_second(coord_endpoints):
            follow(3)

        def test_no_thread_follows_the_real_cluster_unasked():
            assert not [one for one in threading.enumerate() if one.name.startswith("coord settings")]
    """
    if at_top:
        tests += """
        def test_without():
            assert app.settings.current.rate == 99
            assert [one.address for one in app.api] == ["real"]

        async def test_simulated(coord_cluster):
            with refused("request the fixture coord_endpoints"):
                app.settings.current
        """
    with real.session() as session, session.register("api", "real"):
        passes(pytester, tests, app)


@pytest.mark.nightly
def test_a_fork_and_a_pickled_copy_use_the_node(pytester: pytest.Pytester, real: coord.BlockingClient) -> None:
    tests = """
        import multiprocessing
        from app import client

        PICKLED_AT_IMPORT = pickle.dumps(client)

        def put(client, key):
            with client.lock("child"):
                client.put(key, b"")

        @pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
        def test_with(coord_endpoints):
            put(client, "parent")
            for how in ("fork", "spawn"):
                child = multiprocessing.get_context(how).Process(target=put, args=(client, how))
                child.start()
                child.join()
            with pickle.loads(PICKLED_AT_IMPORT) as copy:
                put(copy, "copy")
            assert keys(coord_endpoints) == [b"copy", b"fork", b"parent", b"spawn"]
    """
    passes(pytester, tests)
    assert keys(real) == []


@pytest.mark.nightly
def test_fixtures_of_a_wider_scope_share_the_node(pytester: pytest.Pytester, real: coord.BlockingClient) -> None:
    tests = """
        from app import client

        @pytest.fixture(scope="session")
        def watch(coord_node):
            with client.lock("seed"):
                client.put("seed", b"")
            with coord.connect_sync(coord_node, timeout=60) as own, own.watch("later") as watch:
                yield watch

        def test_first(watch):
            assert client.get("seed")

        def test_second(watch):
            assert client.get("seed")
            client.put("later", b"")
            assert watch.next(60).events

        def test_emptied(watch, coord_endpoints):
            assert client.get("seed") is None

        async def test_simulated(coord_cluster):
            with refused("request the fixture coord_endpoints"):
                client.put("leak", b"")
    """
    passes(pytester, tests)
    assert keys(real) == []


def test_a_client_of_a_tests_own_server_stays(
    pytester: pytest.Pytester, real: coord.BlockingClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("COORD_ENDPOINTS")
    monkeypatch.setenv("OWN", real.endpoints[0])
    tests = """
        @pytest.fixture(scope="session")
        def own():
            with coord.connect_sync(os.environ["OWN"], timeout=60) as client:
                yield client

        def test_first(own, coord_endpoints, monkeypatch):
            own.put("first", b"")
            monkeypatch.setenv("COORD_ENDPOINTS", os.environ["OWN"])
            from app import client
            client.put("of the module", b"")

        def test_second(own, coord_endpoints):
            own.put("second", b"")
            assert keys(coord_endpoints) == []
    """
    passes(pytester, tests)
    assert keys(real) == [b"first", b"of the module", b"second"]


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("fixture", ["", "coord_node", "coord_endpoints"])
def test_a_variable_that_a_late_import_sets_leads_to_no_real_cluster(
    pytester: pytest.Pytester, real: coord.BlockingClient, monkeypatch: pytest.MonkeyPatch, fixture: str
) -> None:
    monkeypatch.delenv("COORD_ENDPOINTS")
    pytester.makepyfile(settings=f"import os\nREAL = os.environ['COORD_ENDPOINTS'] = '{real.endpoints[0]}'")
    tests = f"""
        def test_imports({fixture}):
            import settings
            if "{fixture}":
                from app import client
                client.put("own", b"")
            is_kept = os.environ["COORD_ENDPOINTS"] != settings.REAL
            assert is_kept == {fixture == "coord_endpoints"}, "a new program finds the node by this variable"

        def test_later(coord_node):
            import app, settings
            app.client.put("own", b"")
            with coord.connect_sync(settings.REAL, timeout=60) as lazy:
                lazy.put("lazy", b"")
            assert keys(coord_node) == [b"lazy", b"own"]

        async def test_simulated(coord_cluster):
            import settings
            with refused("open the async client"):
                await coord.connect(settings.REAL).__aenter__()
    """
    passes(pytester, tests)
    assert keys(real) == []


@pytest.mark.nightly
def test_a_late_import_may_write_back_what_the_test_has_set(
    pytester: pytest.Pytester, real: coord.BlockingClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("COORD_ENDPOINTS")
    pytester.makepyfile(settings="import os\nos.environ.update(dict(os.environ))")
    tests = f"""
        def test_own_server(coord_endpoints, monkeypatch):
            monkeypatch.setenv("COORD_ENDPOINTS", "{real.endpoints[0]}")
            import settings, app
            app.client.put("own", b"")
    """
    passes(pytester, tests)
    assert keys(real) == [b"own"]


@pytest.mark.nightly
def test_an_acquired_lock_fences_no_later_test(pytester: pytest.Pytester, real: coord.BlockingClient) -> None:
    tests = """
        from app import client, kept

        def test_first(coord_endpoints):
            client.put("k", b"")
            kept.append(client.lock("left").acquire())

        def test_second(coord_endpoints):
            client.put("k", b"")
    """
    passes(pytester, tests, app='kept = [client.lock("at import").acquire()]')
