"""Compares `client.rate_limit` with the library `limits` on a Redis that syncs each write.

Each caller makes its next call when it has the answer to the last, on a random key. The limit is so high that all calls
are admitted, except in the row `refused`. With 10 000 keys, coord's buckets are full again at once, so most calls
create one, and some sweep, which costs the most. The sides take turns, and a figure is the median of the rounds.
All clients of a row are in this process, each with its own connections.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib.util
import random
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import coord
from harness.cluster import running
from harness.context import Redis
from harness.sides import Usage

Admit = Callable[[str], Awaitable[object]]
PERIOD_S: Final = 3600


class Row(NamedTuple):
    clients: int
    callers: int
    """Of each client."""
    keys: int
    limit: int = 10**9

    def __str__(self) -> str:
        return f"{self.clients} | {self.callers} | {self.keys}{', refused' * (self.limit == 1)}"


class Sample(NamedTuple):
    calls_per_s: float
    cpu_us: float
    """Of the clients and the servers, for one call."""
    requests: float
    """The requests that coord's clients wait for, for one call. The deletes of a sweep travel beside them."""


ROWS: Final = (
    Row(1, 1, 1),
    Row(1, 1, 10_000),
    Row(1, 100, 1),
    Row(1, 100, 10_000),
    Row(1, 100, 1, limit=1),
    Row(4, 1, 1),
    Row(16, 1, 1),
    Row(100, 1, 1),
    Row(4, 25, 1),
)


def of_coord(client: coord.Client, name: str, limit: int) -> Admit:
    async def admit(key: str) -> None:
        with suppress(coord.OverLimit):
            await client.rate_limit(name, limit, PERIOD_S, key=key)

    return admit


@asynccontextmanager
async def of_limits(endpoint: str, name: str, limit: int) -> AsyncIterator[Admit]:
    from limits import RateLimitItemPerSecond
    from limits.aio.storage import RedisStorage
    from limits.aio.strategies import FixedWindowRateLimiter
    from redis.asyncio import BlockingConnectionPool

    # The annotation of `limits` allows only numbers and text as options, although it passes a pool on to Redis.
    pool: Any = BlockingConnectionPool.from_url(f"redis://{endpoint}")
    storage = RedisStorage(f"async+redis://{endpoint}", implementation="redispy", connection_pool=pool)
    limiter = FixedWindowRateLimiter(storage)
    item = RateLimitItemPerSecond(limit, PERIOD_S)
    try:
        yield lambda key: limiter.hit(item, name, key)
    finally:
        await pool.disconnect()


async def load(admits: list[Admit], row: Row, seconds: float, pids: list[int], requests: Callable[[], int]) -> Sample:
    async def call(admit: Admit) -> int:
        calls = 0
        while not calls or time.monotonic() < began + seconds:
            await admit(str(random.randrange(row.keys)))
            calls += 1
        return calls

    servers, own_s, requests_before = Usage(pids), time.process_time(), requests()
    began = time.monotonic()
    calls = sum(await asyncio.gather(*(call(admit) for admit in admits for _ in range(row.callers))))
    took_s = time.monotonic() - began
    cpu_s = servers.cpu_s() + time.process_time() - own_s
    return Sample(calls / took_s, cpu_s / calls * 1e6, (requests() - requests_before) / calls)


async def compare(row: Row, endpoints: str, pids: list[int], redis: Redis, options: argparse.Namespace) -> str:
    """Return the row's line of the table."""
    name = f"row{ROWS.index(row)}"
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        clients = [await enter(coord.connect(endpoints, timeout=30)) for _ in range(row.clients)]
        ours = [of_coord(client, name, row.limit) for client in clients]
        theirs = [await enter(of_limits(redis.endpoints(), name, row.limit)) for _ in clients]

        async def pair(seconds: float) -> tuple[Sample, Sample]:
            return (
                await load(ours, row, seconds, pids, lambda: sum(client.counters.calls for client in clients)),
                await load(theirs, row, seconds, redis.pids, int),
            )

        await pair(0)  # opens the connections
        pairs = [await pair(options.seconds) for _ in range(options.rounds)]
    one, other = (Sample(*map(statistics.median, zip(*side, strict=True))) for side in zip(*pairs, strict=True))
    ratio = statistics.median(mine.calls_per_s / its.calls_per_s for mine, its in pairs)
    return (
        f"| {row} | {one.calls_per_s:.0f} | {other.calls_per_s:.0f} | {ratio:.2f} "
        f"| {one.cpu_us:.0f} | {other.cpu_us:.0f} | {one.requests:.2f} |"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.0, help="of one side in one round")
    options = parser.parse_args()
    if Redis.missing() or not all(map(importlib.util.find_spec, ("limits", "redis"))):
        sys.exit(f"first run: {Redis.missing() or f'{sys.executable} -m pip install limits redis'}")
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory, running(options.nodes) as cluster:
        redis = Redis(Path(directory, "redis"), 0, 0)
        try:
            redis.start()
            pids = [node.pid for node in cluster.nodes]
            print("| clients | callers of each | keys | coord, calls/s | limits, calls/s | ratio ", end="")
            print("| coord, CPU µs | limits, CPU µs | coord, round trips |")
            print("| --- " * 9 + "|")
            for row in ROWS:
                print(asyncio.run(compare(row, cluster.endpoints, pids, redis, options)), flush=True)
        finally:
            redis.stop()


if __name__ == "__main__":
    main()
