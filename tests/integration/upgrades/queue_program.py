"""Workers that take the items of the queue `q`: some by `get`, and some under a supervisor.

`queue_program.py live ENDPOINTS NAME` runs with the client of the last release too. It works until its input ends, and
notes each item under `done/ITEM/NAME VERB/NUMBER`.
"""

from __future__ import annotations

import sys
from itertools import count

import trio

import coord

WORKERS = 3
WORK_S = 0.1
"""Work takes a while, so that no group of workers can take all items."""


async def main(_mode: str, endpoints: str, name: str) -> None:
    numbers = count()

    async def work(verb: str, value: bytes) -> None:
        await trio.sleep(WORK_S)
        await client.put(f"done/{value.decode()}/{name} {verb}/{next(numbers)}", b"")

    async def get() -> None:
        queue = client.queue("q")
        while True:
            await work("get", await queue.get())

    async with coord.connect(endpoints, timeout=60) as client, trio.open_nursery() as nursery:
        supervisor = client.supervisor(ttl=60)
        supervisor.queue("q", lambda item: work("claim", item.value), concurrency=WORKERS)
        nursery.start_soon(supervisor.run)
        for _ in range(WORKERS):
            nursery.start_soon(get)
        print("lives", flush=True)
        await trio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
