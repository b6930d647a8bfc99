"""Common mistakes in programs: each error says what to write instead."""

from __future__ import annotations

import pickle
import threading
from collections.abc import Awaitable, Callable
from typing import Any, cast

import pytest
import trio

import coord
from coord.client.recipes.cache.contents import CacheState
from coord.errors import SessionLost
from tests.client.recipes.discovery.test_instances import pair as a_pair
from tests.client.trio_fakes import a_client, a_network, run

ENDPOINT = "127.0.0.1:1"
REMEDY = r"write `async with coord.connect\(…\) as client:`"


def test_without_an_event_loop_the_error_says_what_to_use() -> None:
    entering = coord.connect(ENDPOINT).__aenter__()
    with pytest.raises(RuntimeError, match=r"needs an event loop.*trio\.run.*asyncio\.run.*coord\.connect_sync"):
        entering.send(None)


def test_connect_says_how_it_is_entered() -> None:
    made: Any = coord.connect(ENDPOINT)

    async def awaited() -> None:
        await made

    async def iterated() -> None:
        async for _ in made:
            pass

    with pytest.raises(TypeError, match=REMEDY), made:
        pass
    for wrong in (awaited, iterated):
        with pytest.raises(TypeError, match=REMEDY):
            trio.run(wrong)
    with pytest.raises(TypeError, match=REMEDY):
        list(made)
    with pytest.raises(AttributeError, match=REMEDY):
        made.put("k", b"v")


def test_a_watch_that_was_not_entered_does_not_hang() -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with a_client(a_network(nursery, "n1:1")) as client:
            with pytest.raises(TypeError, match=r"async with client\.watch"):
                async for _ in client.watch("k"):
                    pass
            watch: Any = client.watch("k")
            with pytest.raises(TypeError, match=r"async with client\.watch"), watch:
                pass

    run(test)


@pytest.mark.parametrize("timeout", ["5", "5s"])
def test_a_timeout_is_a_number_of_seconds(timeout: Any) -> None:
    message = "a timeout must be a number of seconds, such as 5 or 0.5, not '5"
    with pytest.raises(TypeError, match=message):
        coord.connect_sync(ENDPOINT, timeout=timeout)
    with coord.connect_sync(ENDPOINT) as client, pytest.raises(TypeError, match=message):
        client.get("k", timeout=timeout)

    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, "n1:1")
        with pytest.raises(TypeError, match=message):
            async with a_client(network, timeout=timeout):
                pass
        async with a_client(network) as client:
            with pytest.raises(TypeError, match=message):
                await client.put("k", b"v", timeout=timeout)

    run(test)


def test_another_run_of_trio_is_refused_and_costs_the_client_nothing() -> None:
    """Waking a task of another run would crash the client's own tasks, and lose its sessions."""

    async def test(nursery: trio.Nursery) -> None:
        async with (
            a_client(a_network(nursery, "n1:1")) as client,
            client.watch("k") as watch,
            client.observe("db") as owners,
        ):
            assert await anext(owners) is None
            uses: list[Callable[[], Awaitable[object]]] = [
                lambda: client.put("k", b"v"),
                lambda: client.put_many({"k": b"v"}),
                client.watch("k").__aenter__,
                lambda: watch.__aexit__(None, None, None),
                lambda: anext(owners),
                lambda: owners.__aexit__(None, None, None),
                client.queue("jobs").get,
                client.session().__aenter__,
                client.discover("api").__aenter__,
            ]
            errors: list[str] = []

            async def use_all() -> None:
                for use in uses:
                    with pytest.raises(RuntimeError, match=r"another trio\.run or asyncio") as refused:
                        await use()
                    errors.append(str(refused.value))

            thread = threading.Thread(target=trio.run, args=(use_all,))
            thread.start()
            thread.join(10)
            assert len(errors) == len(uses)
            assert await client.put("k", b"v")
            assert (await anext(watch)).events[0].kv.value == b"v"

    run(test)


def refuse_reads_before_entry(client: Any, keyword: str) -> None:
    api = client.discover("api")
    for read in (
        api.pick,
        lambda: api.use().__enter__(),
        lambda: list(api),
        lambda: len(api),
        lambda: api.instances,
        lambda: api.version,
        lambda: api.is_stale,
        lambda: api.stale_since,
        lambda: client.observe("db").is_stale,
        lambda: client.session().lease,
    ):
        with pytest.raises(TypeError, match=f"before it is entered: write `{keyword} client"):
            read()


def test_a_recipe_that_was_not_entered_says_how_to_enter_it() -> None:
    with coord.connect_sync(ENDPOINT) as client:
        refuse_reads_before_entry(client, "with")
        for wait in (client.observe("db").next, lambda: client.discover("api").changed(-1)):
            with pytest.raises(TypeError, match="before it is entered: write `with client"):
                wait()

    async def test(nursery: trio.Nursery) -> None:
        async with a_client(a_network(nursery, "n1:1")) as client:
            refuse_reads_before_entry(client, "async with")
            for wait in (client.observe("db").__anext__, lambda: client.discover("api").changed(-1)):
                with pytest.raises(TypeError, match="before it is entered: write `async with client"):
                    await wait()

    run(test)


def test_a_client_has_no_revision_before_its_first_answer() -> None:
    with coord.connect_sync(ENDPOINT) as blocking, pytest.raises(RuntimeError, match="read a key first"):
        blocking.watch("k", since=blocking.revision + 1)

    async def test(nursery: trio.Nursery) -> None:
        async with a_client(a_network(nursery, "n1:1")) as client:
            with pytest.raises(RuntimeError, match="read a key first"):
                client.watch("k", since=client.revision + 1)
            await client.get("k")
            assert client.revision == 1

    run(test)


def test_a_view_does_not_call_a_key_outside_its_prefix_absent() -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with a_client(a_network(nursery, "n1:1")) as client, client.view("flags/") as flags:
            for look_up in (flags.get, flags.__getitem__, flags.__contains__):
                with pytest.raises(ValueError, match="give the whole key"):
                    look_up("dark")
            assert "flags/dark" not in flags

    run(test)


def test_objects_of_a_client_cannot_be_pickled_and_say_what_to_do() -> None:
    def refuse(*made: object) -> None:
        for one in made:
            with pytest.raises(TypeError, match=r"pass the endpoints.* to the other process"):
                pickle.dumps(one)

    with coord.connect_sync(ENDPOINT) as client:
        session, view = client.session(), client.discover("api")
        # An instance can be pickled: a program may pass it to the workers of a pool.
        view._service.update(CacheState({b"api/instance/7": a_pair(7, b'{"address":"a:1","metadata":{"zone":"b"}}')}))
        assert pickle.loads(pickle.dumps(view.pick())) == view.pick()
        refuse(session, session.lock("a"), session.register("api", "a:1"), session.double_barrier("a", 2), view)
        refuse(client.observe("a"), client.queue("a"), client.barrier("a"))

    async def test(nursery: trio.Nursery) -> None:
        async with a_client(a_network(nursery, "n1:1")) as client:
            session = client.session()
            refuse(client, session, session.lock("a"), session.register("api", "a:1"), session.double_barrier("a", 2))
            refuse(client.discover("api"), client.observe("a"), client.queue("a"), client.barrier("a"))

    run(test)


def test_a_lock_or_session_used_without_a_with_block_says_what_to_write() -> None:
    with coord.connect_sync(ENDPOINT) as client:
        session = client.session()
        lock: Any = session.lock("a")
        with pytest.raises(SessionLost, match="it was not entered"):
            lock.acquire()
        with pytest.raises(SessionLost, match=r"write `with client\.session\(\) as session:`"), lock:
            pass
        number: Any = 7
        with pytest.raises(TypeError, match="wait must be a number of seconds"):
            session.lock("a", wait=cast("Any", "3"))
        for no_lock in (number, "a", b"a/7"):
            with pytest.raises(TypeError, match="write fence=lock"):
                client.put("k", b"v", fence=no_lock)


def test_a_wait_is_a_number_of_seconds() -> None:
    text: Any = "3"
    with coord.connect_sync(ENDPOINT) as client:
        waits: list[Callable[..., object]] = [
            client.queue("jobs").get,
            client.barrier("step").wait,
            client.discover("api").changed,
            client.observe("db").next,
            client.session().register("api", "a:1").wait_registered,
        ]
        for wait in waits:
            with pytest.raises(TypeError, match=r"a timeout must be a number of seconds, .*, not '3'"):
                wait(timeout=text)
        with pytest.raises(TypeError, match="parties must be an integer, not str"):
            client.session().double_barrier("step", text)
