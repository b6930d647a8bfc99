"""A program may open and close clients and recipes for as long as it likes."""

import asyncio
import gc
import os
import threading
from collections import Counter
from dataclasses import dataclass

import pytest
import trio

import coord
from bench.launcher import Server, until

ROUNDS = 10


@dataclass
class Limits:
    rate: int = 1


@coord.elected("elected")
def lead(client, leadership):
    pass


@coord.elected("elected")
async def lead_async(client, leadership):
    pass


def use_blocking(endpoint, name):
    with coord.connect_sync(endpoint, timeout=30, follow_members=True) as client, client.session(60) as session:
        client.put_many({"a": b"", "b": b""})
        client.health(endpoint)
        for source in (client, session):
            with source.lock("l"), source.read_lock("r"), source.write_lock("w"), source.semaphore("s", 2):
                source.lock("acquired").acquire().release()
        client.lock("l", "m").acquire().release()
        client.lock("account/{number}")(lambda number: None)(1)
        asyncio.run(enter(client.lock("l")))
        lead(client)
        with client.watch("a"), client.observe("seat"), client.settings("limits", Limits), client.discover("api"):
            pass
        with session.lead("seat"), session.double_barrier("double", 1):
            client.barrier("barrier").wait()
        session.once(name, lambda _: None, every="1d")
        with session.register("api", "a:1", check=lambda: True) as registration:
            registration.wait_registered()
        queue = client.queue("q")
        for _ in range(3):
            queue.put(b"")
        with queue.claim(session):
            queue.get()
        supervisor = client.supervisor(ttl=60)
        supervisor.queue("q", lambda _: supervisor.stop())
        supervisor.partitions("group", ["p"], lambda partition: partition.lost.wait())
        supervisor.job(f"job-{name}", lambda _: None, every="1d")
        supervisor.run()
        # The client's end has to free what the program leaves open.
        client.session(60).__enter__().lead("left").__enter__()


async def enter(lock):
    async with lock:
        pass


async def work(_):
    pass


async def use_async(endpoint, name):
    async with coord.connect(endpoint, timeout=30, follow_members=True) as client, client.session(60) as session:
        await client.put_many({"a": b"", "b": b""})
        await client.health(endpoint)
        for source in (client, session):
            async with source.lock("l"), source.read_lock("r"), source.write_lock("w"), source.semaphore("s", 2):
                pass
        await lead_async(client)
        async with client.watch("a"), client.observe("seat"), client.settings("limits", Limits), client.discover("api"):
            pass
        async with session.lead("seat"), session.double_barrier("double", 1):
            await client.barrier("barrier").wait()
        await session.once(name, work, every="1d")
        async with session.register("api", "a:1", check=lambda: True) as registration:
            await registration.wait_registered()
        queue = client.queue("q")
        for _ in range(3):
            await queue.put(b"")
        async with queue.claim(session):
            await queue.get()
        supervisor = client.supervisor(ttl=60)

        async def stop(_):
            supervisor.stop()

        async def rest(_):
            await session.wait_lost()

        supervisor.queue("q", stop)
        supervisor.partitions("group", ["p"], rest)
        supervisor.job(f"job-{name}", work, every="1d")
        await supervisor.run()


def census():
    for _ in range(3):  # a finalizer may free more
        gc.collect()
    counts = Counter(type(one).__qualname__ for one in gc.get_objects())
    counts["descriptors"] = len(os.listdir("/dev/fd"))  # noqa: PTH208
    return counts


USES = {
    "blocking": use_blocking,
    "trio": lambda *arguments: trio.run(use_async, *arguments),
    "asyncio": lambda *arguments: asyncio.run(use_async(*arguments)),
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A process of its own, whose objects do not count."""
    real = Server(tmp_path_factory.mktemp("node"))
    real.start()
    yield real
    real.kill()


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("kind", USES)
def test_closed_clients_and_recipes_leave_no_objects_threads_or_descriptors(node, kind):
    threads = threading.active_count()

    def census_after(names):
        for name in names:
            USES[kind](node.endpoint, f"{kind}-{name}")
        until(lambda: threading.active_count() <= threads, 30, "the end of the threads")
        return census()

    census_after(["loads modules"])  # the first census fills caches itself
    before = census_after(["fills caches"])
    growth = census_after(range(ROUNDS)) - before
    assert not growth["descriptors"]
    # What each round leaves behind counts at least `ROUNDS`. Python's own caches grow by a few objects.
    assert not {name: count for name, count in growth.items() if count >= ROUNDS}
