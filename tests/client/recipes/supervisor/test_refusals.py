"""A supervisor in a simulated cluster, whose profile is replaced."""

from __future__ import annotations

from contextlib import asynccontextmanager
from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio

from coord.client import requests
from coord.client.recipes.supervisor.slots import Refusals
from coord.codec import encode
from coord.errors import ConnectionFailed, InvalidArgument, PermissionDenied, SessionLost, Unavailable
from coord.protocol.ops import Op
from tests.client.connection.test_auth_changes import hashed, set_password
from tests.client.connection.test_following import scene  # noqa: F401  # a fixture
from tests.client.recipes.async_rig import run_scenario
from tests.node.cluster_rig import until

pytestmark = pytest.mark.slow
REFUSED = "the supervisor has had no access to the cluster since its profile file was replaced"


@asynccontextmanager
async def supervised(root, app):
    """Yield a function which checks that a queue and partitions are worked on."""
    done = []
    owned = set()

    async def handle(item):
        done.append(item.value)

    async def own(partition):
        owned.add(partition)
        try:
            await trio.sleep_forever()
        finally:
            owned.remove(partition)

    async def works():
        done.clear()
        await root.queue("app/q").put(b"")
        await until(lambda: done and owned, 90)

    async with app.connect(follow_members=False) as client, trio.open_nursery() as nursery:
        supervisor = client.supervisor()
        supervisor.queue("app/q", handle)
        supervisor.partitions("app/g", ["a"], own)
        nursery.start_soon(supervisor.run)
        await works()
        yield works
        supervisor.stop(0)


async def reconnect(cluster):
    await cluster.advance(4)
    cluster.reset("app", "n1")


def test_the_work_goes_on_as_another_user(scene, caplog):  # noqa: F811
    async def scenario(cluster, root, app):
        async with supervised(root, app) as works:
            app.save(user="bob")
            await cluster.advance(4)
            await root.user_delete("ann")
            await works()

    scene(scenario, "n1")
    assert REFUSED not in caplog.text
    assert " is lost" not in caplog.text


def test_an_idle_session_is_lost_with_its_user_and_a_busy_one_is_not(scene):  # noqa: F811
    async def scenario(cluster, root, app):
        app.save(namespace="app")
        async with app.connect() as client, client.session() as idle, client.session() as busy, busy.lock("/a"):
            app.save(user="bob")
            await cluster.advance(4)
            with pytest.raises(SessionLost, match="the client is now logged in as a different user"):
                async with idle.lock("/b"):
                    pass
            with pytest.raises(PermissionDenied):
                async with busy.lock("les/b"):
                    pass
            async with busy.lock("/b"):
                pass

    scene(scenario, "n1")


@pytest.mark.nightly_but(2)
@pytest.mark.parametrize("fault", ["password", "unknown user", "no permission", "namespace", "half", "cluster"])
def test_it_waits_for_a_good_profile_and_says_so(scene, caplog, fault):  # noqa: F811
    async def answer_as_another_cluster(port):
        while True:
            (await port.accept()).send(encode([0, 1, 12345, 9, "other", "0.6.0", 10**6, 128, 1024]))

    async def scenario(cluster, root, app):
        await root._driver.send(requests.auth_change(Op.USER_ADD, "eve", hashed("old")), None)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer_as_another_cluster, cluster.network.listen("other", "http://other:7379"))
            async with supervised(root, app) as works:
                if fault == "half":
                    app.path.write_text(app.path.read_text()[:-4])
                else:
                    changes = {
                        "password": {"password": "wrong"},
                        "unknown user": {"user": "nobody"},
                        "no permission": {"user": "eve"},
                        "namespace": {"namespace": "app/x/", "password": "new"},
                        "cluster": {"endpoints": ("other",)},
                    }
                    app.save(**changes[fault])
                await cluster.advance(4)
                await set_password(root, "ann", "new")
                await reconnect(cluster)
                await until(lambda: REFUSED in caplog.text, 40)
                app.save(endpoints=("n1",), user="ann", password="new", namespace=None)
                await works()
            nursery.cancel_scope.cancel()

    scene(scenario, "n1")
    assert caplog.text.count(REFUSED) == 1


def test_with_the_profile_of_its_start_a_missing_permission_ends_it(scene):  # noqa: F811
    async def scenario(cluster, root, app):
        async with app.connect() as client:
            app.save()
            await cluster.advance(4)
            supervisor = client.supervisor()
            supervisor.queue("other/q", trio.sleep)
            with pytest.raises(PermissionDenied):
                await supervisor.run()

    scene(scenario, "n1")


def test_the_pause_grows_only_while_it_is_refused(monkeypatch):
    async def scenario(node, network, opened):
        errors = [PermissionDenied("no")] * 6 + [Unavailable("away"), PermissionDenied("no"), KeyError()]
        tried_at = []

        async def refuse(*_):
            tried_at.append(trio.current_time())
            raise errors.pop(0)

        monkeypatch.setattr("coord.client.recipes.supervisor.slots.Slots.live_session", refuse)
        opened[0]._driver.core.is_profile_replaced = True
        supervisor = opened[0].supervisor()
        supervisor.queue("q", trio.sleep)
        with pytest.raises(KeyError):
            await supervisor.run()
        assert [later - at for at, later in pairwise(tried_at)] == pytest.approx([1, 2, 4, 8, 16, 16, 0.5, 1], abs=0.01)

    run_scenario(scenario)


def test_only_refusals_leave_an_error_and_one_is_logged_each_minute(caplog):
    core = SimpleNamespace(is_profile_replaced=True, refusal=InvalidArgument("request is too large"))
    others = [KeyError(), InvalidArgument("key is not provided"), ConnectionFailed("away", may_pass=True)]
    group = ExceptionGroup("", [PermissionDenied("no"), InvalidArgument("user name is empty"), core.refusal])
    refusals = Refusals()
    for now, count in ((0, 1), (59, 1), (60, 2)):
        driver = SimpleNamespace(core=core, now=lambda now=now: now)
        assert refusals.without(driver, group) is None
        assert list(refusals.without(driver, ExceptionGroup("", [group, *others])).exceptions) == others
        assert caplog.text.count(REFUSED) == count
