"""Rows on recipes with many participants: sessions, locks, barriers and partitions."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any

from coord import Client, Session
from harness.cluster import metrics
from survey.nodes import TIMEOUT_S, command, connect
from survey.row import row
from survey.stage import Stage, in_threads

TTL_S = 3_000
"""No session is renewed during a row."""
Enter = Callable[[Session, int], AbstractAsyncContextManager[object]]


async def open_sessions(stack: AsyncExitStack, client: Client, count: int) -> list[Session]:
    return [await stack.enter_async_context(client.session(TTL_S)) for _ in range(count)]


@row(300, 3_000)
async def sessions(stage: Stage, n: int) -> None:
    """One client opens n sessions, one after the other, and closes them."""
    async with connect(stage.node()) as client, AsyncExitStack() as stack:
        with stage.timed("open"):
            await open_sessions(stack, client, n)
        with stage.timed("close"):
            await stack.aclose()


@row(100, 1_000)
async def held(stage: Stage, n: int) -> None:
    """One session holds n locks, and n queues exist."""
    node = stage.node()
    async with connect(node) as client, client.session(TTL_S) as session, AsyncExitStack() as stack:
        await asyncio.gather(*(client.queue(f"q{number}").put(b"") for number in range(n)))
        with stage.timed("take n locks"):
            for number in range(n):
                await stack.enter_async_context(session.lock(f"lock{number}"))
        stage.time("locks: command", command(node, "locks"))
        stage.time("queues: command", command(node, "queues"))
        stage.time("metrics", lambda: metrics(node.endpoint))
        with stage.timed("release them"):
            await stack.aclose()


@row(40, 400)
async def waiters(stage: Stage, n: int) -> None:
    """n sessions wait for a lock of each kind, or at a barrier, and each then passes once."""
    node = stage.node()
    kinds: dict[str, Enter] = {
        "lock": lambda session, _: session.lock("l"),
        "semaphore of 10": lambda session, _: session.semaphore("s", 10),
        "semaphore of n/2": lambda session, _: session.semaphore("h", max(1, n // 2)),
        "read-write lock": lambda session, number: (session.read_lock if number % 10 else session.write_lock)("rw"),
        "election": lambda session, _: session.lead("e"),
    }

    async def take(enter: Enter, session: Session, number: int) -> None:
        async with enter(session, number):
            await asyncio.sleep(0)

    async with connect(node) as client, AsyncExitStack() as stack:
        everyone = await open_sessions(stack, client, n)
        for line in filter(stage.wants, kinds):
            with stage.timed(line):
                await asyncio.gather(*(take(kinds[line], one, number) for number, one in enumerate(everyone)))
        await client.barrier("b").hold()
        with stage.timed("barrier"):
            waits = asyncio.gather(*(client.barrier("b").wait() for _ in range(n)))
            await asyncio.sleep(1)  # until all wait
            await client.barrier("b").release()
            await waits


@waiters.peer("zookeeper")
def waiters_zookeeper(stage: Stage, n: int) -> None:
    kazoo = stage.zookeeper()

    def take(lock: Any) -> None:
        with lock:
            pass

    def read_or_write(number: int) -> None:
        take((kazoo.ReadLock if number % 10 else kazoo.WriteLock)("/rw"))

    stage.time("lock", lambda: in_threads(n, lambda _: take(kazoo.Lock("/l"))))
    stage.time("read-write lock", lambda: in_threads(n, read_or_write))
    stage.time("election", lambda: in_threads(n, lambda _: kazoo.Election("/e").run(lambda: None)))


@row(25, 200)
async def barrier(stage: Stage, n: int) -> None:
    """n parties pass a double barrier: all at once, and one after the other, as separate hosts do."""
    async with connect(stage.node()) as client, AsyncExitStack() as stack:
        everyone = await open_sessions(stack, client, n)
        for line in filter(stage.wants, ("all at once", "one after the other")):
            with stage.timed(line):
                await pass_barrier(stage, client, everyone, line, is_spread=line != "all at once")


async def pass_barrier(stage: Stage, client: Client, everyone: list[Session], name: str, *, is_spread: bool) -> None:
    inside = asyncio.Semaphore(0)
    may_leave = [asyncio.Event() for _ in everyone]

    async def party(session: Session, leave: asyncio.Event) -> None:
        async with session.double_barrier(name, len(everyone)):
            inside.release()
            await leave.wait()

    async def wait_until_quiet() -> None:
        """Return when no party has made a call during a short pause and a round trip."""
        while is_spread:
            calls = client.counters.calls
            await asyncio.sleep(0.005)
            await client.get("quiet")
            stage.own_requests += 1
            if client.counters.calls == calls + 1:
                return

    async with asyncio.TaskGroup() as group:
        for session, leave in zip(everyone, may_leave, strict=True):
            group.create_task(party(session, leave))
            await wait_until_quiet()
        for _ in everyone:
            await inside.acquire()
        for leave in may_leave:
            leave.set()
            await wait_until_quiet()


@barrier.peer("zookeeper")
def barrier_zookeeper(stage: Stage, n: int) -> None:
    kazoo = stage.zookeeper()

    def party(number: int) -> None:
        time.sleep(number * 0.01)
        gate = kazoo.DoubleBarrier("/step", n)
        gate.enter()
        time.sleep(1 + number * 0.01)
        gate.leave()

    stage.time("one after the other", lambda: in_threads(n, party))


@row(6, 60)
async def partitions(stage: Stage, n: int) -> None:
    """n workers, each with a client of its own, share 50 n partitions. Then one more joins."""
    node = stage.node()
    names = [f"p{number}" for number in range(50 * n)]
    shares: list[set[object]] = []

    async def worker(share: set[object]) -> None:
        async def work(partition: object) -> None:
            share.add(id(partition))
            try:
                await asyncio.Event().wait()
            finally:
                share.remove(id(partition))

        async with connect(node) as client, client.session(TTL_S) as session:
            await session.partitions("group", names, work)

    def is_balanced() -> bool:
        sizes = list(map(len, shares))
        return sum(sizes) == len(names) and max(sizes) - min(sizes) <= 1

    tasks = []
    async with asyncio.TaskGroup() as group:
        for line, count in (("n start together", n), ("one joins", 1)):
            with stage.timed(line):
                shares += [set() for _ in range(count)]
                tasks += [group.create_task(worker(share)) for share in shares[-count:]]
                async with asyncio.timeout(TIMEOUT_S):
                    while not is_balanced():  # noqa: ASYNC110
                        await asyncio.sleep(0.05)
                # Workers whose share has not changed may still be reading.
                await asyncio.sleep(1)
        for task in tasks:
            task.cancel()
