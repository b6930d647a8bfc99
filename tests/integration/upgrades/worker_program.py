"""A producer, a worker, a caller of jobs and a partition worker.

`worker_program.py live ENDPOINTS NAME` runs with the client of the last release too. It produces until the key
`stop` exists, and works until its input ends. It notes all work under `WHAT/SUBJECT NAME FENCE`.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import partial
from itertools import count

import trio

import coord
from coord.errors import RunFailed

PAUSE_S = 0.02
SHARDS = [f"shard-{number}" for number in range(6)]


class WorkFailed(Exception):
    """An error of the program's own."""


async def produce(client: coord.Client, name: str) -> None:
    for number in count():
        if await client.get("stop"):
            await client.put(f"produced/{name}", b"%d" % number)
            return
        await client.queue("orders").put(f"{name}:{number}".encode())
        await trio.sleep(PAUSE_S)


async def consume(client: coord.Client, session: coord.Session, name: str) -> None:
    while True:
        with suppress(WorkFailed):
            async with client.queue("orders").claim(session) as item:
                if item.value.endswith(b"0") and item.attempt == 1:
                    raise WorkFailed
                await client.put(f"done/{item.value.decode()} {name} {item.fence}", b"%d" % item.attempt, fence=item)


async def call_jobs(client: coord.Client, session: coord.Session, name: str) -> None:
    async def work(run: coord.Run) -> None:
        await client.put(f"ran/{run.id} {name} {run.fence}", b"", fence=run)

    for number in count():
        with suppress(RunFailed):  # the other program may end in the middle of its run
            await session.once("migration", work, id=str(number), at_most_once=True)
        await session.once("report", work, every=1)
        # Without this, one caller could stay ahead for ever.
        await client.put(f"called/{name}", b"%d" % number)
        while min([int(kv.value) async for kv in client.range("called/", prefix=True)]) < number:  # noqa: ASYNC110
            await trio.sleep(PAUSE_S)


async def own(client: coord.Client, session: coord.Session, name: str, partition: coord.Partition) -> None:
    await client.put(f"owns/{partition.name}", name.encode(), lease=session.lease, fence=partition)
    await trio.sleep_forever()


async def main(_mode: str, endpoints: str, name: str) -> None:
    async with (
        coord.connect(endpoints, timeout=60) as client,
        client.session(ttl=60) as session,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(produce, client, name)
        nursery.start_soon(consume, client, session, name)
        nursery.start_soon(call_jobs, client, session, name)
        nursery.start_soon(session.partitions, "pool", SHARDS, partial(own, client, session, name))
        print("lives", flush=True)
        await trio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
