"""What views, settings and discovery have in common: the warning about a refused permission, and `close`."""

import threading
from dataclasses import dataclass

import pytest
import trio

from coord.errors import ClientClosed, PermissionDenied
from coord.protocol.ops import Method
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.blocking_rig import a_client, ended, in_thread, served, wait_until
from tests.client.recipes.view.test_refresh import fail, intercept
from tests.node.clients.test_limiter import play


@dataclass(frozen=True)
class Limits:
    rate: int = 1


KINDS = {
    "view": lambda client: client.view("p/"),
    "settings": lambda client: client.settings("p", Limits),
    "discovery": lambda client: client.discover("p"),
}
each_kind = pytest.mark.parametrize("make", KINDS.values(), ids=KINDS)


def denials(caplog):
    return [one.message for one in caplog.records if one.levelname == "WARNING" and "permission to" in one.message]


async def add_reader(root):
    await root.user_add("eve", "secret")
    await root.role_add("reader")
    await root.role_grant("reader", "read", "p/", prefix=True)
    await root.user_grant("eve", "reader")


@pytest.mark.slow
@each_kind
def test_each_spell_of_a_refused_permission_is_logged_once(make, caplog):
    async def scenario(team):
        async def restart():
            await team.cluster.kill("n1")
            await team.cluster.advance(6)
            await team.cluster.start("n1")
            await team.cluster.advance(4)

        await add_reader(team.root)
        async with team.cluster.client("eve", user="eve", password="secret") as eve, make(eve):
            await restart()
            assert not denials(caplog)
            for spells in (1, 2):
                await team.root.role_revoke("reader", "p/", prefix=True)
                await team.cluster.advance(2)
                await restart()
                assert len(denials(caplog)) == spells
                await team.root.role_grant("reader", "read", "p/", prefix=True)
                await team.cluster.advance(1)
        assert "'p/" in denials(caplog)[0]

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("is_connection_lost", [False, True])
def test_a_deleted_user_is_a_refused_permission_too(is_connection_lost, caplog):
    async def scenario(team):
        await add_reader(team.root)
        async with team.cluster.client("eve", user="eve", password="secret") as eve, eve.view("p/"):
            if is_connection_lost:
                team.cluster.partition(["eve"], ["n1"])
                team.cluster.reset("eve", "n1")
            await team.root.user_delete("eve")
            team.cluster.heal()
            await team.cluster.advance(8)
            assert len(denials(caplog)) == 1

    play(scenario)


def test_a_limit_is_no_refused_permission(caplog):
    async def scenario(team):
        await team.root.user_limit("ann", watches=1)
        async with team.ann.watch("k"), team.ann.view("p/"):
            await team.cluster.advance(2)
        assert not denials(caplog)

    play(scenario)


def test_a_refused_watch_is_shown_once_to_a_program_without_logging(monkeypatch, capsys):
    async def scenario(node, network, clients):
        async with clients[0].view("p/"):
            asked = intercept(monkeypatch, node, Method.WATCH_CREATE, lambda _: fail(PermissionDenied("no")))
            network.cut(ONE, is_down=False)
            await trio.sleep(3)
            assert len(asked) > 2

    monkeypatch.setattr("coord.client.log._is_set_up", lambda: False)
    run_scenario(scenario)
    assert capsys.readouterr().err.count("permission to read") == 1


@each_kind
def test_close_ends_the_thread_the_watch_and_the_waits(make):
    with served() as (node, listener), a_client(listener) as client:
        client.get("connect")
        before = set(threading.enumerate())
        one = make(client)
        one.close()
        one.open()
        wait_until(lambda: one._informer._is_running)
        (thread,) = [new for new in set(threading.enumerate()) - before if new.ident == one._informer._thread]
        waiting, raised = in_thread(one.changed if hasattr(one, "changed") else lambda: list(one.changes()))
        one.close()
        one.close()
        ended(waiting)
        ended(thread)
        wait_until(lambda: not any(session.watches for session in node.sessions))
        assert [type(error) for error in raised] == [ClientClosed]
        with pytest.raises(ValueError, match="only once"):
            one.open()
        make(client).open()
        client.close()
        one.close()
