"""Rows on queues: long ones, large items, many workers, and a supervisor."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from typing import Any

from attrs import evolve

from coord import Client, Session
from harness import sides
from harness.cluster import HOST
from launcher import Server, free_port, until
from survey.nodes import TIMEOUT_S, VALUE, batches, command, connect
from survey.row import row
from survey.stage import Stage, on_asyncio

ITEMS = 200
WORK_S = 0.05
ROUND_TRIP_MS = 20


async def put_items(client: Client, name: str, count: int) -> None:
    for batch in batches(count, 200):
        await asyncio.gather(*(client.queue(name).put(VALUE) for _ in batch))


@row(1_000, 10_000)
def queue(stage: Stage, n: int) -> None:
    """One worker on a queue that holds at least n items."""
    node = stage.node()
    client = stage.client(node)
    jobs = client.queue("q")
    with stage.timed("n + 400 puts, 200 at a time"):
        on_asyncio(node, lambda client: put_items(client, "q", n + 2 * ITEMS))
    stage.time("200 puts", lambda: jobs.put(VALUE), times=ITEMS)
    stage.time("200 gets", jobs.get, times=ITEMS)
    with client.session(600) as session, stage.timed("200 claims"):
        for _ in range(ITEMS):
            with jobs.claim(session):
                pass
    stage.time("counts", jobs.counts)
    stage.time("queues: command", command(node, "queues"))


@queue.peer("redis")
def queue_redis(stage: Stage, n: int) -> None:
    redis = stage.redis()
    redis.rpush("q", *[VALUE] * (n + 2 * ITEMS))
    stage.time("200 puts", lambda: redis.rpush("q", VALUE), times=ITEMS)
    stage.time("200 gets", lambda: redis.blpop("q"), times=ITEMS)
    stage.time("200 claims", lambda: redis.lrem("held", 1, redis.blmove("q", "held", 0)), times=ITEMS)


@row(1_000, 100_000)
def items(stage: Stage, n: int) -> None:
    """One worker takes items of n bytes from a backlog."""
    client = stage.client(stage.node())
    jobs = client.queue("q")
    with stage.timed("120 puts"):
        for _ in range(120):
            jobs.put(bytes(n))
    stage.time("50 gets", jobs.get, times=50)
    with client.session(600) as session, stage.timed("50 claims"):
        for _ in range(50):
            with jobs.claim(session):
                pass


@items.peer("redis")
def items_redis(stage: Stage, n: int) -> None:
    redis = stage.redis()
    with stage.timed("120 puts"):
        for _ in range(120):
            redis.rpush("q", bytes(n))
    stage.time("50 gets", lambda: redis.blpop("q"), times=50)
    stage.time("50 claims", lambda: redis.lrem("held", 1, redis.blmove("q", "held", 0)), times=50)


Call = Callable[[], Awaitable[object]]


async def time_workers(stage: Stage, line: str, put: Call, takes: list[Call], *, has_backlog: bool) -> None:
    """Time until the workers have taken `ITEMS` items. Without a backlog, each is put when the last has been taken."""
    if not stage.wants(line):
        return
    taken = asyncio.Semaphore(0)

    async def work(take: Call) -> None:
        while True:
            await take()
            taken.release()

    for _ in range(ITEMS if has_backlog else 0):
        await put()
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work(take)) for take in takes]
        if not has_backlog:
            await asyncio.sleep(1)  # until all workers wait
        with stage.timed(line):
            for _ in range(ITEMS):
                if not has_backlog:
                    await put()
                await taken.acquire()
        for task in tasks:
            task.cancel()


@row(4, 40)
async def workers(stage: Stage, n: int) -> None:
    """n workers, each with a client of its own, take 200 items: from a backlog, or while they arrive."""
    node = stage.node()

    async def get(name: str, client: Client, _: Session) -> None:
        await client.queue(name).get()

    async def claim(name: str, client: Client, session: Session) -> None:
        async with client.queue(name).claim(session):
            pass

    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connect(node)) for _ in range(n)]
        pairs = [(client, await stack.enter_async_context(client.session(600))) for client in clients]
        cases = {"backlog": pairs, "arriving": pairs, "backlog, one client": [pairs[0]] * n}
        for take in (get, claim):
            for case, takers in cases.items():
                name = f"{take.__name__}, {case}"
                put = partial(clients[0].queue(name).put, VALUE)
                takes: list[Call] = [partial(take, name, *pair) for pair in takers]
                await time_workers(stage, name, put, takes, has_backlog=case != "arriving")


@workers.peer("redis")
async def workers_redis(stage: Stage, n: int) -> None:
    from redis.asyncio import Redis

    port = stage.redis().get_connection_kwargs()["port"]

    async def get(name: str) -> None:
        await redis.blpop(name)

    async def claim(name: str) -> None:
        item: Any = await redis.blmove(name, "held", 0)
        await redis.lrem("held", 1, item)

    async with Redis(host=HOST, port=port, max_connections=n + 1, socket_timeout=TIMEOUT_S) as redis:
        await asyncio.gather(*(redis.ping() for _ in range(n + 1)))  # opens a connection for each worker
        for take in (get, claim):
            for case in ("backlog", "arriving"):
                name = f"{take.__name__}, {case}"
                takes: list[Call] = [partial(take, name)] * n
                await time_workers(stage, name, partial(redis.rpush, name, VALUE), takes, has_backlog=case == "backlog")


@row(30, 1_000)
async def supervisor(stage: Stage, n: int) -> None:
    """A supervisor with a concurrency of n works off 1 200 items, or 40 n if those are fewer. Each takes 50 ms."""
    node = stage.node()
    count = min(1_200, 40 * n)
    await time_supervisor(stage, "backlog", node, count)
    line = f"backlog, round trip of {ROUND_TRIP_MS} ms"
    if stage.wants(line) and stage.has("go"):
        with behind_slow_link(node) as distant:
            await time_supervisor(stage, line, distant, count)


async def time_supervisor(stage: Stage, line: str, node: Server, count: int) -> None:
    if not stage.wants(line):
        return
    done = asyncio.Semaphore(0)

    async def work(_: object) -> None:
        await asyncio.sleep(WORK_S)
        done.release()

    async with connect(node) as client, asyncio.TaskGroup() as group:
        await put_items(client, line, count)
        workers = client.supervisor(ttl=600)
        workers.queue(line, work, concurrency=stage.size)
        with stage.timed(line):
            group.create_task(workers.run())
            for _ in range(count):
                await done.acquire()
        workers.stop()


@contextmanager
def behind_slow_link(node: Server) -> Iterator[Server]:
    """Yield the node as a distant client sees it. The time of the relay does not count."""
    sides.build_load()
    distant = evolve(node, client_port=free_port())
    relay = sides.relay_command(distant.client_port, node.client_port, ROUND_TRIP_MS)
    with subprocess.Popen(relay) as process:
        try:
            until(lambda: distant.http("/readyz")[0], TIMEOUT_S, "the relay")
            yield distant
        finally:
            process.kill()
