"""Loads a server through one Python client, closed loop, and prints one line of JSON.

    python bench/run.py clientload --client asyncio --endpoints 127.0.0.1:7379 --mode put --clients 1000

All callers are in this process, and so share its interpreter and one client object, as in a user's program. They are
tasks, or threads if the client has only blocking calls. `trio`, `asyncio`, `uvloop` and `threads` are coord's own
clients.

redis-py needs a connection for each call, and has a pool of `--conns`. The others send all calls through one.

The modes are `put`, `get`, `lock`, which locks and unlocks, and `count`, which adds 1 to one counter. etcd's clients
have no counter. All reads are up to date: for kazoo, each get sends a `sync` first, without waiting for it.

With `--together`, the process prints an empty line when it has warmed up, and measures once its input has ended.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, contextmanager
from functools import partial
from typing import Any

from loads.cycles import Cycles, arguments, key

LOCK = "bench/lock"
COUNTER = "bench/counter"
LOCK_TTL_S = 30
CALL_TIMEOUT_S = 30
"""A slow disk should give a slow result, not an error."""
WARM_S = 0.2
"""Connections, threads and caches are made before the load is measured."""

Operations = dict[str, Callable[[bytes], Any]]
"""What a client does with a key in each mode."""
Report = dict[str, Any]
Tasks = Callable[[argparse.Namespace], AbstractAsyncContextManager[Operations]]
Threads = Callable[[argparse.Namespace], AbstractContextManager[Operations]]


# -- clients with tasks


@asynccontextmanager
async def of_coord(options: argparse.Namespace) -> AsyncIterator[Operations]:
    import coord

    value = bytes(options.value_bytes)
    async with (
        coord.connect(options.endpoints, timeout=CALL_TIMEOUT_S) as client,
        client.session(ttl=LOCK_TTL_S) as session,
    ):
        yield {
            "put": lambda key: client.put(key, value),
            "get": client.get,
            "lock": lambda _: hold(session.lock(LOCK)),
            "count": lambda _: client.increment(COUNTER),
        }


@asynccontextmanager
async def of_aetcd(options: argparse.Namespace) -> AsyncIterator[Operations]:
    import aetcd

    host, port = first(options.endpoints)
    value = bytes(options.value_bytes)
    async with aetcd.Client(host, port, timeout=CALL_TIMEOUT_S) as client:
        yield {
            "put": lambda key: client.put(key, value),
            "get": client.get,
            "lock": lambda _: hold(client.lock(LOCK.encode(), LOCK_TTL_S)),
        }


@asynccontextmanager
async def of_redis(options: argparse.Namespace) -> AsyncIterator[Operations]:
    from redis.asyncio import BlockingConnectionPool, Redis

    host, port = first(options.endpoints)
    value = bytes(options.value_bytes)
    pool = BlockingConnectionPool(host=host, port=port, max_connections=options.conns, timeout=CALL_TIMEOUT_S)
    async with Redis.from_pool(pool) as client:
        yield {
            "put": lambda key: client.set(b"key:0000" + key, value),
            "get": lambda key: client.get(b"key:0000" + key),
            "lock": lambda _: hold(client.lock(LOCK, LOCK_TTL_S)),
            "count": lambda _: client.incr(COUNTER),
        }


async def hold(lock: AbstractAsyncContextManager[object]) -> None:
    async with lock:
        pass


# -- clients with threads


@contextmanager
def of_coord_threads(options: argparse.Namespace) -> Iterator[Operations]:
    import coord

    value = bytes(options.value_bytes)
    with coord.connect_sync(options.endpoints, timeout=CALL_TIMEOUT_S) as client, client.session(LOCK_TTL_S) as session:
        yield {
            "put": lambda key: client.put(key, value),
            "get": client.get,
            "lock": lambda _: hold_here(session.lock(LOCK)),
            "count": lambda _: client.increment(COUNTER),
        }


@contextmanager
def of_etcd3(options: argparse.Namespace) -> Iterator[Operations]:
    # etcd3 0.12 is older than today's protobuf, whose error message recommends this. The protobuf of its time is no
    # faster: on today's Python, it is pure Python too.
    os.environ["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
    import etcd3

    host, port = first(options.endpoints)
    value = bytes(options.value_bytes)
    with etcd3.client(host, port, timeout=CALL_TIMEOUT_S) as client:
        yield {
            "put": lambda key: client.put(key, value),
            "get": client.get,
            "lock": lambda _: hold_here(client.lock(LOCK, LOCK_TTL_S)),
        }


@contextmanager
def of_kazoo(options: argparse.Namespace) -> Iterator[Operations]:
    from kazoo.client import KazooClient

    value = bytes(options.value_bytes)
    # By default, a counter gives up after its first lost race. This repeats it with kazoo's own backoff.
    retry = {"max_tries": -1, "max_delay": 1.0} if options.mode == "count" else None
    client = KazooClient(options.endpoints, timeout=LOCK_TTL_S, randomize_hosts=False, command_retry=retry)
    client.start(CALL_TIMEOUT_S)
    counter = client.Counter("/" + COUNTER)

    def get(key: bytes) -> None:
        client.sync_async("/" + key.decode())
        client.get("/" + key.decode())

    try:
        yield {
            "put": lambda key: client.set("/" + key.decode(), value),
            "get": get,
            "lock": lambda _: hold_here(client.Lock("/" + LOCK)),
            "count": lambda _: counter + 1,  # this changes the counter, as `+=` does
        }
    finally:
        client.stop()
        client.close()


@contextmanager
def of_redis_threads(options: argparse.Namespace) -> Iterator[Operations]:
    from redis import Redis

    host, port = first(options.endpoints)
    value = bytes(options.value_bytes)
    with Redis(host, port) as client:
        yield {
            "put": lambda key: client.set(b"key:0000" + key, value),
            "get": lambda key: client.get(b"key:0000" + key),
            "lock": lambda _: hold_here(client.lock(LOCK, LOCK_TTL_S)),
            "count": lambda _: client.incr(COUNTER),
        }


def hold_here(lock: AbstractContextManager[object]) -> None:
    with lock:
        pass


def first(endpoints: str) -> tuple[str, int]:
    """Return the address of the first endpoint, for clients that know only one."""
    host, _, port = endpoints.partition(",")[0].rpartition(":")
    return host, int(port)


# -- callers


def drawing(options: argparse.Namespace) -> Callable[[], bytes]:
    """Return a function for random keys, which threads may share."""
    draw = random.Random(1).random
    keys = options.keys
    return lambda: key(int(draw() * keys))


def await_others(options: argparse.Namespace) -> None:
    """Wait until all processes of a load have warmed up, so that they really compete."""
    if options.together:
        print(flush=True)
        sys.stdin.read()


async def with_tasks(opened: Tasks, run_callers: Callable[..., Awaitable[None]], options: argparse.Namespace) -> Report:
    clock = time.perf_counter
    draw = drawing(options)
    async with opened(options) as operations:
        call = operations[options.mode]

        async def measure(seconds: float) -> Cycles:
            cycles = Cycles()
            took_s = cycles.took_s
            ends = cycles.began + seconds

            async def run() -> None:
                ended = 0.0
                while ended < ends:
                    began = clock()
                    await call(draw())
                    ended = clock()
                    took_s.append(ended - began)

            await run_callers(run, options.clients)
            cycles.elapsed_s = clock() - cycles.began
            return cycles

        await measure(WARM_S)
        await_others(options)
        return (await measure(options.seconds)).report()


async def callers_on_trio(run: Callable[[], Awaitable[None]], callers: int) -> None:
    import trio

    async with trio.open_nursery() as nursery:
        for _ in range(callers):
            nursery.start_soon(run)


async def callers_on_asyncio(run: Callable[[], Coroutine[Any, Any, None]], callers: int) -> None:
    async with asyncio.TaskGroup() as group:
        for _ in range(callers):
            group.create_task(run())


def on_trio(opened: Tasks, options: argparse.Namespace) -> Report:
    import trio

    return trio.run(with_tasks, opened, callers_on_trio, options)


def on_asyncio(opened: Tasks, options: argparse.Namespace) -> Report:
    return asyncio.run(with_tasks(opened, callers_on_asyncio, options))


def on_uvloop(opened: Tasks, options: argparse.Namespace) -> Report:
    import uvloop

    return uvloop.run(with_tasks(opened, callers_on_asyncio, options))


def with_threads(opened: Threads, options: argparse.Namespace) -> Report:
    clock = time.perf_counter
    draw = drawing(options)
    with opened(options) as operations, ThreadPoolExecutor(options.clients) as threads:
        call = operations[options.mode]

        def measure(seconds: float) -> Cycles:
            cycles = Cycles()
            # Threads take long to start, so none begins before all are there.
            ready = threading.Barrier(options.clients, cycles.start)

            def run() -> None:
                ready.wait()
                ends = cycles.began + seconds
                ended = 0.0
                # On a busy machine a thread can begin when the time is over. It makes one call then.
                while ended < ends:
                    began = clock()
                    call(draw())
                    ended = clock()
                    cycles.took_s.append(ended - began)

            for future in [threads.submit(run) for _ in range(options.clients)]:
                future.result()
            cycles.elapsed_s = clock() - cycles.began
            return cycles

        measure(WARM_S)
        await_others(options)
        return measure(options.seconds).report()


CLIENTS: dict[str, Callable[[argparse.Namespace], Report]] = {
    "trio": partial(on_trio, of_coord),
    "asyncio": partial(on_asyncio, of_coord),
    "uvloop": partial(on_uvloop, of_coord),
    "threads": partial(with_threads, of_coord_threads),
    "aetcd": partial(on_asyncio, of_aetcd),
    "etcd3": partial(with_threads, of_etcd3),
    "kazoo": partial(with_threads, of_kazoo),
    "redis": partial(on_asyncio, of_redis),
    "redis-threads": partial(with_threads, of_redis_threads),
}


def main() -> None:
    parser = arguments(__doc__, ("put", "get", "lock", "count"))
    parser.add_argument("--together", action="store_true")
    parser.add_argument("--client", choices=CLIENTS, required=True)
    options = parser.parse_args()
    print(json.dumps(CLIENTS[options.client](options)))


if __name__ == "__main__":
    main()
