"""Stops the leader of three by SIGSTOP, and measures when a writer, a watcher and a lock waiter go on.

    python bench/run.py hung_leader
    python bench/run.py hung_leader -- --suspicion-timeout=200ms    flags for the nodes

Each has a client of its own, which has moved to the leader. The put and the release of the lock begin as it stops. With
`--check`, the exit status is 1 if the watcher or the waiter is more than 200 ms behind the writer in the median.
"""

from __future__ import annotations

import argparse
import signal
import statistics
import sys
from collections.abc import Awaitable, Callable

import trio

import coord
from harness.cluster import Cluster, running
from launcher import Server

BEHIND_MS_MAX = 200
SETTLE_S = 1.0
HANG_S_MIN = 1.5
"""A leader that returns sooner makes the members back off."""
TIMEOUT_S = 60


async def hang(endpoints: str, leader: Callable[[], Server]) -> dict[str, float]:
    """Return after how many milliseconds each client was served."""
    is_hung = trio.Event()
    served_at = {}
    # On a busy machine, the watch can begin after the put.
    async with coord.connect(endpoints, timeout=TIMEOUT_S) as first:
        next_revision = await first.put("first", b"") + 1

    async def write(client: coord.Client) -> None:
        await is_hung.wait()
        await client.put("key", b"")

    async def watch(client: coord.Client) -> None:
        async with client.watch("key", since=next_revision) as changes:
            while not (await anext(changes)).events:
                pass

    async def lock(client: coord.Client) -> None:
        async with client.session(TIMEOUT_S) as session, session.lock("lock"):
            await is_hung.wait()
            served_at["waiter"] = trio.current_time()  # the second owner overwrites it

    async def run(name: str, job: Callable[[coord.Client], Awaitable[None]]) -> None:
        async with coord.connect(endpoints, timeout=TIMEOUT_S) as client:
            await client.put("first", b"")
            await trio.sleep(SETTLE_S)
            await job(client)
            served_at.setdefault(name, trio.current_time())

    async with trio.open_nursery() as nursery:
        for name, job in (("writer", write), ("watcher", watch), ("waiter", lock), ("waiter", lock)):
            nursery.start_soon(run, name, job)
        await trio.sleep(2 * SETTLE_S)
        leader().send(signal.SIGSTOP)
        began = trio.current_time()
        is_hung.set()
        nursery.cancel_scope.deadline = began + TIMEOUT_S
        await trio.sleep(HANG_S_MIN)
    if nursery.cancel_scope.cancelled_caught:
        sys.exit(f"not all clients have ended after {TIMEOUT_S} s; these were served: {', '.join(served_at)}")
    return {name: 1000 * (served_at[name] - began) for name in ("writer", "watcher", "waiter")}


def measure(cluster: Cluster) -> dict[str, float]:
    try:
        took_ms = trio.run(hang, cluster.endpoints, cluster.leader)
    finally:
        for node in cluster.nodes:
            node.send(signal.SIGCONT)
    print(", ".join(f"{name} {ms:.0f} ms" for name, ms in took_ms.items()), flush=True)
    return took_ms


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hangs", type=int, default=9)
    parser.add_argument("--check", action="store_true")
    parser.add_argument("flags", nargs="*", help="of coord serve")
    options = parser.parse_args()
    with running(3, *options.flags) as cluster:
        hangs = [measure(cluster) for _ in range(options.hangs)]
    writer_ms = statistics.median(one["writer"] for one in hangs)
    behind_ms = statistics.median(max(one.values()) - one["writer"] for one in hangs)
    print(f"medians: writes go on after {writer_ms:.0f} ms, watchers and waiters {behind_ms:.0f} ms later")
    return int(options.check and behind_ms > BEHIND_MS_MAX)


if __name__ == "__main__":
    sys.exit(main())
