"""Rows on queues: long ones, large items, many workers, and a supervisor."""

from __future__ import annotations

import asyncio
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager
from functools import partial
from typing import Any

from attrs import evolve

from coord import Client, Session
from harness import sides
from harness.cluster import HOST
from launcher import Server, free_port, until
from survey.nodes import TIMEOUT_S, VALUE, batches, command, connect, connect_sync
from survey.row import row
from survey.stage import Stage, in_threads, on_asyncio

ITEMS = 200
WORK_S = 0.05
ROUND_TRIP_MS = 20
WORKER_COUNTS = 1, 16, 100
GROUP = "workers"
DELAY_S = 86_400.0


async def put_items(client: Client, name: str, count: int) -> None:
    for batch in batches(count, 200):
        await asyncio.gather(*(client.queue(name).put(VALUE) for _ in batch))


def fill_stream(redis: Any, name: str, count: int, value: bytes = VALUE) -> None:
    """Create a stream with a consumer group. Like a claim, and unlike a list, it keeps an unfinished item."""
    pipeline = redis.pipeline().xgroup_create(name, GROUP, mkstream=True)
    for _ in range(count):
        pipeline.xadd(name, {"value": value})
    pipeline.execute()


def claim_from_stream(redis: Any, name: str, worker: int = 0) -> None:
    ((_, ((entry, _),)),) = redis.xreadgroup(GROUP, worker, {name: ">"}, count=1, block=0)
    redis.xack(name, GROUP, entry)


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
    fill_stream(redis, "s", n + 2 * ITEMS)
    stage.time("200 claims", partial(claim_from_stream, redis, "s"), times=ITEMS)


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
    fill_stream(redis, "s", 70, bytes(n))
    stage.time("50 claims", partial(claim_from_stream, redis, "s"), times=50)


async def put_delayed_items(client: Client, count: int) -> None:
    """Write the keys that delayed puts with ids leave in the queue `q`. The puts themselves would take minutes."""
    # An earlier release lacks these names, and must still be able to run the other rows.
    from coord.client.work_keys.queue_keys import put_name, put_with_record
    from coord.protocol.queues.layout import Record, delayed_id, timed_id

    now_s = time.time()
    for batch in batches(count, 30):
        writes = []
        for number in batch:
            first_id, item_id = timed_id(int(now_s * 1e6) - number), delayed_id(now_s + DELAY_S / 2, number)
            writes += put_with_record(b"q/", item_id, VALUE, Record(first_id.decode(), delay_s=DELAY_S))
            writes += put_name(b"q/", first_id, item_id, b"old-%d" % number)
        await client.txn(then=writes)


def time_ids(stage: Stage, put: Callable[[str], object], remove: Callable[[str], object]) -> None:
    for line, call, result in (
        ("200 puts with an id", put, True),
        ("200 puts with a taken id", put, False),
        ("200 removals", remove, True),
        ("200 removals of nothing", remove, False),
    ):
        with stage.timed(line):
            if any(bool(call(f"new-{number}")) != result for number in range(ITEMS)):
                raise RuntimeError(f"not all of the {line} have returned {result}")


@row(10, 100_000)
def item_ids(stage: Stage, n: int) -> None:
    """One producer puts delayed items with ids, and removes them, beside n delayed items."""
    node = stage.node()
    jobs = stage.client(node).queue("q")
    jobs.put(VALUE, delay=DELAY_S)  # the first use of a queue searches it for old ids, so let it be short
    on_asyncio(node, lambda client: put_delayed_items(client, n))
    time_ids(stage, lambda name: jobs.put(VALUE, id=name, delay=DELAY_S), jobs.remove)


@item_ids.peer("redis")
def item_ids_redis(stage: Stage, n: int) -> None:
    """A sorted set has the times at which the items are due, and a hash has their values."""
    redis = stage.redis()
    due_s = time.time() + DELAY_S
    names = [f"old-{number}" for number in range(n)]
    redis.pipeline().zadd("due", dict.fromkeys(names, due_s)).hset("q", mapping=dict.fromkeys(names, VALUE)).execute()
    time_ids(
        stage,
        lambda name: redis.pipeline().zadd("due", {name: due_s}, nx=True).hsetnx("q", name, VALUE).execute()[0],
        lambda name: redis.pipeline().zrem("due", name).hdel("q", name).execute()[0],
    )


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

    async def claim(name: str, worker: int) -> None:
        answer: Any = await redis.xreadgroup(GROUP, str(worker), {name: ">"}, count=1, block=0)
        ((_, ((entry, _),)),) = answer
        await redis.xack(name, GROUP, entry)

    async with Redis(host=HOST, port=port, max_connections=n + 1, socket_timeout=TIMEOUT_S) as redis:
        await asyncio.gather(*(redis.ping() for _ in range(n + 1)))  # opens a connection for each worker
        for case in ("backlog", "arriving"):
            name = f"get, {case}"
            takes: list[Call] = [partial(redis.blpop, name)] * n
            await time_workers(stage, name, partial(redis.rpush, name, VALUE), takes, has_backlog=case == "backlog")
            name = f"claim, {case}"
            await redis.xgroup_create(name, GROUP, mkstream=True)
            put = partial(redis.xadd, name, {"value": VALUE})
            takes = [partial(claim, name, worker) for worker in range(n)]
            await time_workers(stage, name, put, takes, has_backlog=case == "backlog")


Worker = Callable[[], object]


def time_claims(stage: Stage, fill: Callable[[str], object], new_worker: Callable[[str, ExitStack], Worker]) -> None:
    """Time threads that work off a backlog. kazoo has only threads, so all sides use them.

    `fill` puts the items into the named queue. `new_worker` connects, and returns a function that claims one item.
    """

    def work(workers: list[Worker], tickets: Iterator[int], number: int) -> None:
        for _ in tickets:  # one for each item, so that no worker is left waiting
            workers[number]()

    for count in WORKER_COUNTS:
        if stage.wants(line := "1 worker" if count == 1 else f"{count} workers"):
            fill(name := f"q{count}")
            # Each line closes its clients, or their heartbeats would count in the next one.
            with ExitStack() as stack:
                workers = [new_worker(name, stack) for _ in range(count)]
                with stage.timed(line):
                    in_threads(count, partial(work, workers, iter(range(stage.size))))


def time_own_claims(stage: Stage, node: Server) -> None:
    def new_worker(name: str, stack: ExitStack) -> Worker:
        client = stack.enter_context(connect_sync(node))
        session = stack.enter_context(client.session(600))
        jobs = client.queue(name)

        def claim() -> None:
            with jobs.claim(session):
                pass

        return claim

    time_claims(stage, lambda name: on_asyncio(node, lambda client: put_items(client, name, stage.size)), new_worker)


@row(100, 400)
def claims(stage: Stage, n: int) -> None:
    """1, 16 and 100 workers, each with a thread and a client of its own, claim a backlog of n items from one node."""
    time_own_claims(stage, stage.node())


@claims.peer("redis")
def claims_redis(stage: Stage, n: int) -> None:
    redis = stage.redis()

    def new_worker(name: str, stack: ExitStack) -> Worker:
        connection = stack.enter_context(redis.client())
        return partial(claim_from_stream, connection, name, connection.client_id())

    time_claims(stage, partial(fill_stream, redis, count=n), new_worker)


@row(100, 400)
def replicated_claims(stage: Stage, n: int) -> None:
    """The same workers claim a backlog of n items from the leader of three nodes."""
    time_own_claims(stage, stage.cluster(3)[0])


@replicated_claims.peer("zookeeper")
def replicated_claims_zookeeper(stage: Stage, n: int) -> None:
    from kazoo.client import KazooClient

    kazoo = stage.zookeeper()
    host, port = kazoo.hosts[0]

    def new_worker(name: str, stack: ExitStack) -> Worker:
        client = KazooClient(f"{host}:{port}", timeout=TIMEOUT_S)
        client.start(TIMEOUT_S)
        stack.callback(client.close)
        stack.callback(client.stop)
        jobs = client.LockingQueue(f"/{name}")
        len(jobs)  # checks the queue's paths, which the first claim would do otherwise

        def claim() -> None:
            jobs.get()
            if not jobs.consume():
                raise RuntimeError("a worker of kazoo has lost its item")

        return claim

    time_claims(stage, lambda name: kazoo.LockingQueue(f"/{name}").put_all([VALUE] * n), new_worker)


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
