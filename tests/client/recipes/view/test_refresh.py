"""`view.refresh` returns once the view includes every write that had finished before the call."""

import asyncio
import os

import pytest
import trio

import coord
from coord.client.recipes.cache.contents import RELIST_PAUSE_S
from coord.client.sync.portal import _Waiter
from coord.client.sync.threads import idle_lock
from coord.errors import ClientClosed, DeadlineExceeded, PermissionDenied, request_timed_out
from coord.protocol.cluster_ids import restored_id
from coord.protocol.ops import Method, Op
from coord.testing.checks.ledger import Ledger
from simulators.nodes.scenarios.safety import play
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.blocking_rig import a_client, ended, in_thread, served, wait_until
from tests.client.recipes.machine_node import MachineNode
from tests.node.clients import test_limiter


def intercept(monkeypatch, node, method, answer):
    """Let `answer(usual)` serve each request of one method, and return the list of their arguments."""
    kind = type(node.sessions[0])
    request = kind.request
    seen = []

    def intercepted(session, code, arguments):
        if code != method:
            return request(session, code, arguments)
        seen.append(arguments)
        return answer(lambda: request(session, code, arguments))

    monkeypatch.setattr(kind, "request", intercepted)
    return seen


def fail(error):
    raise error


@pytest.mark.slow
@pytest.mark.parametrize("namespace", ["", "team/"])
def test_a_view_on_a_slow_member_has_each_finished_write(namespace):
    async def scenario(cluster):
        leader = await cluster.leader()
        follower = next(name for name in cluster.names if name != leader)
        for name in sorted(set(cluster.names) - {follower}):
            cluster.cut("app", name)
        async with (
            cluster.client("app", namespace=namespace) as client,
            cluster.client("other", namespace=namespace) as other,
            client.view("p/") as view,
            client.view("") as whole,
        ):
            stream = view.changes()
            cluster.slow(leader, follower, 0.1)
            for key in ("p/a", "outside", "p/b"):
                revision = await other.put(key, b"1")
                assert view.revision < revision
                await view.refresh()
                assert (view.revision, key.encode() in dict(view)) == (revision, key != "outside")
                await whole.refresh()
                assert key in whole
            assert [(await anext(stream)).key for _ in range(2)] == [b"p/a", b"p/b"]
            with trio.move_on_after(1) as waited:
                await anext(stream)
            assert waited.cancelled_caught

    play(scenario, founds_newest=True)


def test_callers_share_a_request_for_progress_and_a_current_view_needs_none(monkeypatch):
    async def scenario(node, network, clients):
        async with clients[0].view("p/") as view:
            asked = intercept(monkeypatch, node, Method.WATCH_PROGRESS, lambda usual: usual())
            await clients[0].put("p/a", b"")
            await view.refresh()
            assert not asked
            revision = await clients[0].put("outside", b"")
            began = trio.current_time()
            async with trio.open_nursery() as nursery:
                for _ in range(50):
                    nursery.start_soon(view.refresh)
            assert (view.revision, len(asked), trio.current_time()) == (revision, 1, began)

    run_scenario(scenario)


@pytest.mark.parametrize("answer", [lambda: 1, lambda: fail(request_timed_out())], ids=["lags", "fails"])
def test_progress_is_asked_for_until_the_timeout_and_another_caller_takes_over(answer, monkeypatch):
    async def scenario(node, network, clients):
        async def give_up():
            with pytest.raises(DeadlineExceeded, match="has not caught up with the cluster within 1 s"):
                await view.refresh(timeout=1)
            assert trio.current_time() == began + 1

        async def get_cancelled():
            with trio.move_on_after(1.5):
                await view.refresh()

        def serve(usual):
            return usual() if trio.current_time() > began + 2 else answer()

        async with clients[0].view("p/") as view, trio.open_nursery() as nursery:
            revision = await clients[0].put("outside", b"")
            began = trio.current_time()
            asked = intercept(monkeypatch, node, Method.WATCH_PROGRESS, serve)
            nursery.start_soon(give_up)
            nursery.start_soon(get_cancelled)
            await trio.sleep(0.1)
            await view.refresh()
            assert view.revision == revision
            assert len(asked) < 40

    run_scenario(scenario)


def test_a_view_without_a_watch_is_current_after_its_next_read():
    async def scenario(team):
        await team.root.user_limit("ann", watches=1)
        async with team.ann.watch("k"), team.ann.view("p/") as view:
            # After some of these pauses, the cache has read the write, but has not yet passed it on to the view.
            for tenths in (0, 10, 15, 20):
                await team.root.put("p/a", b"%d" % tenths)
                await trio.sleep(tenths / 10)
                await view.refresh()
                assert (view, view.is_stale) == ({b"p/a": b"%d" % tenths}, True)

    test_limiter.play(scenario)


def test_a_view_whose_watch_cannot_resume_at_a_limit_reads_again():
    async def scenario(team):
        async with team.ann.watch("k"), team.ann.view("p/") as view:
            await team.root.user_limit("ann", watches=1)
            await team.cluster.kill("n1")
            await team.cluster.start("n1")
            await team.cluster.advance(5)
            await team.root.put("p/a", b"1")
            assert view.is_stale
            await view.refresh()
            assert view == {b"p/a": b"1"}

    test_limiter.play(scenario)


def test_a_call_outlasts_a_lost_connection_without_merging_changes():
    async def scenario(node, network, clients):
        async with clients[0].view("p/") as view:
            stream = view.changes()
            network.cut(ONE, is_down=False)
            for op, arguments in ((Op.PUT, [b"p/a", b"1"]), (Op.DELETE_RANGE, [b"p/a"]), (Op.PUT, [b"q", b""])):
                node.guarded(None, op, arguments)
            await view.refresh()
            assert view.revision == node.revision
            assert [(await anext(stream)).new for _ in range(2)] == [b"1", None]

    run_scenario(scenario)


def test_a_view_of_a_lost_history_is_not_current_although_its_revision_is_higher():
    async def scenario(cluster):
        await cluster.leader()
        async with cluster.client("app", timeout=30) as client, client.view("p/") as view:
            await client.put("p/a", b"kept")
            await cluster.advance(1)
            image = cluster.members["n1"].host.image()
            for _ in range(5):
                await client.put("p/a", b"lost")
            await view.refresh()
            await cluster.kill("n1")
            cluster.put_back("n1", image)
            cluster.ledger = Ledger()
            await cluster.start("n1")
            await view.refresh()
            assert view == {b"p/a": b"kept"}

    play(scenario, size=1, founds_newest=True)


def test_a_view_reads_a_restored_cluster_even_if_that_lets_its_watch_resume():
    async def scenario(node, network, clients):
        await clients[0].put("p/a", b"lost")
        async with clients[0].view("p/") as view:
            network.nodes[ONE] = restored = MachineNode(cluster_id=restored_id(node.cluster_id, 1))
            restored.guarded(None, Op.PUT, [b"p/b", b"restored"])
            network.cut(ONE, is_down=False)
            await view.refresh()
            assert view == {b"p/b": b"restored"}

    run_scenario(scenario)


def test_a_call_raises_a_refusal_of_any_part_of_the_prefix():
    async def scenario(team):
        root = team.root
        await root.user_add("eve", "secret")
        await root.role_add("flags")
        await root.role_grant("flags", "read", "p/", prefix=True)
        await root.user_grant("eve", "flags")
        async with team.cluster.client("eve", user="eve", password="secret") as eve, eve.view("p/") as view:
            await view.refresh()
            await root.role_revoke("flags", "p/", prefix=True)
            with pytest.raises(PermissionDenied):
                await view.refresh()
            await root.role_grant("flags", "read", "p/", range_end="p/m")
            await root.put("p/z", b"")
            with pytest.raises(PermissionDenied):
                await view.refresh()
            await root.role_grant("flags", "read", "p/", prefix=True)
            await view.refresh(timeout=2 * RELIST_PAUSE_S)
            assert (list(view), view.is_stale) == ([b"p/z"], False)

    test_limiter.play(scenario)


@pytest.mark.parametrize("waits_for", ["the read", "progress"])
def test_leaving_the_view_ends_a_call_at_once(waits_for, monkeypatch):
    async def scenario(node, network, clients):
        async def refresh():
            with pytest.raises(ClientClosed, match="the view was closed"):
                await view.refresh()
            assert trio.current_time() == left_at

        view = clients[0].view("p/")
        with pytest.raises(TypeError, match="async with client"):
            await view.refresh()
        async with trio.open_nursery() as nursery:
            async with view:
                with pytest.raises(TypeError, match="timeout"):
                    await view.refresh(timeout="1")
                await clients[0].put("outside", b"")
                intercept(monkeypatch, node, Method.WATCH_PROGRESS, lambda usual: 1)
                node.is_silent = waits_for == "the read"
                nursery.start_soon(refresh)
                await trio.sleep(0.1)
                left_at = trio.current_time()
            await refresh()

    run_scenario(scenario)


def test_a_view_under_asyncio_has_each_finished_write():
    async def main(endpoint):
        async with coord.connect([endpoint]) as client, client.view("p/") as view:
            for key in ("p/a", "outside"):
                revision = await client.put(key, b"")
                await asyncio.gather(view.refresh(), view.refresh())
                assert (list(view), view.revision) == ([b"p/a"], revision)

    with served() as (_, listener):
        asyncio.run(main(listener.endpoint))


def test_threads_read_their_own_writes():
    def work(key):
        for number in range(20):
            client.put(key, b"%d" % number)
            revision = client.put("outside", b"") if number % 2 else 0
            view.refresh()
            assert (view[key], view.revision >= revision) == (b"%d" % number, True)

    with served() as (_, listener), a_client(listener) as client, client.view("p/") as view:
        for thread, raised in [in_thread(lambda key=key: work(key)) for key in ("p/a", "p/b", "p/c")]:
            ended(thread)
            assert not raised


def test_a_blocking_call_waits_for_the_thread_that_updates_the_view():
    with served() as (_, listener), a_client(listener) as client, client.view("p/") as view:
        with view._informer.lock:
            client.put("p/a", b"1")
            with pytest.raises(DeadlineExceeded):
                view.refresh(timeout=0.1)
        view.refresh()
        assert view == {b"p/a": b"1"}


@pytest.mark.parametrize("closed", ["view", "client"])
def test_closing_ends_a_blocking_call(closed, monkeypatch):
    with served() as (node, listener), a_client(listener) as client:
        view = client.view("p/")
        with pytest.raises(TypeError, match="with client"):
            view.refresh()
        view.open()
        client.put("outside", b"")
        asked = intercept(monkeypatch, node, Method.WATCH_PROGRESS, lambda usual: 1)
        waiting, raised = in_thread(lambda: view.refresh(timeout=60))
        wait_until(lambda: asked)
        (view if closed == "view" else client).close()
        ended(waiting)
        assert [type(error) for error in raised] == [ClientClosed]
        with pytest.raises(ClientClosed):
            view.refresh()


def test_the_thread_of_a_view_learns_that_its_client_has_closed_just_before_its_wait():
    with served() as (_, listener), a_client(listener) as client:
        client.put("a", b"")
        portal = client._driver._portal
    with pytest.raises(ClientClosed):
        portal._start(_Waiter(idle_lock()), bool)


def test_a_forked_process_refreshes_the_view_of_its_parent():
    with served() as (_, listener), a_client(listener) as client, client.view("p/") as view:
        if not (child := os.fork()):
            try:
                client.put("p/a", b"1")
                view.refresh()
                # Look past `get`, which would wait for the view to catch up after the fork.
                os._exit(0 if view._local.values == {b"p/a": b"1"} else 1)
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
