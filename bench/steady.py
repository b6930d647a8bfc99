"""Runs ten minutes at 80 % of the peak.

Checks that coord stays stable, and measures the effect of a compaction and a snapshot.

    make bench NAME=steady ARGS=--check          ten minutes; the exit status is 1 if a figure misses its limit
    make bench NAME=steady ARGS="--minutes 60"   longer
    make bench NAME=steady ARGS="--minutes 1"    a quick trial

The peak of puts is measured first, closed loop, and long enough to include compaction. Then writes are due at 80 % of
it, whether the earlier ones are answered or not. Each write is timed twice. One time begins when a caller could send
it. The other begins when it was due, and grows while fewer writes are answered than are due.

Three nodes keep ten seconds of history. After a fifth of the time, all history is compacted, and its space is freed.
After a third, a follower is stopped until the others' logs no longer have what it needs. When it starts again, it needs
a snapshot, and its log must show that.

- A compaction and a snapshot are measured by the writes that were answered during it, and a second longer: how many
  there were, and how long one waited after it was sent. The time since a write was due is not used, because it shows
  the same loss again: 5 % less throughput for five seconds add 250 ms.
- Memory is the private memory of the nodes, without file pages. In the second half, after both events, the average of
  the last half is compared with the first. If the events take longer, so does the run.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from datetime import datetime
from pathlib import Path
from statistics import fmean, linear_regression

import trio
from attrs import asdict, define, field

import coord
from coord.errors import CoordError
from coord.limits import MIB
from harness.cluster import Cluster, metrics, running
from harness.sides import QUOTA_BYTES
from launcher import Server
from loads.coordload import connected
from loads.cycles import key

FLAGS = (
    f"--quota-backend-bytes={QUOTA_BYTES}",
    "--snapshot-count=1000",
    "--auto-compaction-mode=periodic",
    "--auto-compaction-retention=10s",
)
COMPACT_AT = 0.2
STOP_AT = 1 / 3
CALM_AT = 0.5
CALM_LEAST = 0.25
"""Parts of the total time."""
PACE_S = 0.002
LOOK_S = 0.05
"""How often the late follower is asked for its progress. Each answer costs it a millisecond."""
SAMPLE_S = 1.0
BUCKETS_A_S = 10_000
"""Waiting times are counted in steps of a tenth of a millisecond."""
TIMEOUT_S = 300.0
SNAPSHOT_EVENT = b"snapshot.state.installed"
SLOW_SYNC_EVENT = b"wal.sync.slow"


@define(eq=False)
class Waits:
    """How long writes waited."""

    buckets: Counter[int] = field(factory=Counter)

    def add(self, wait_s: float) -> None:
        self.buckets[int(wait_s * BUCKETS_A_S)] += 1

    @property
    def longest_ms(self) -> float:
        return max(self.buckets, default=0) * 1e3 / BUCKETS_A_S

    def percentile_ms(self, part: float) -> float:
        wanted = part * self.buckets.total()
        for bucket in sorted(self.buckets):
            wanted -= self.buckets[bucket]
            if wanted <= 0:
                return bucket * 1e3 / BUCKETS_A_S
        return 0.0


@define(eq=False)
class Interval:
    """The writes that were answered during a period."""

    began: float
    ended: float = 0.0
    since_sent: Waits = field(factory=Waits)
    since_due: Waits = field(factory=Waits)

    @property
    def count(self) -> int:
        return self.since_sent.buckets.total()

    @property
    def a_second(self) -> float:
        return self.count / (self.ended - self.began)


@define(eq=False)
class Load:
    """Callers that put keys. Each sends its next write after the answer to the last, or when one is due."""

    options: argparse.Namespace
    clients: list[coord.Client]
    is_paced: bool = False
    failed: int = 0
    due: deque[float] = field(factory=deque)
    open: list[Interval] = field(factory=list)
    """The current periods."""
    _idle: trio.lowlevel.ParkingLot = field(factory=trio.lowlevel.ParkingLot)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            for number in range(self.options.clients):
                nursery.start_soon(self._caller, self.clients[number % len(self.clients)], number)

    async def pace(self, rate: float) -> None:
        """Make `rate` writes a second due, at equal distances."""
        self.is_paced = True
        began = trio.current_time()
        released = 0
        while True:
            wanted = int((trio.current_time() - began) * rate)
            self.due.extend(began + number / rate for number in range(released, wanted))
            self._idle.unpark(count=wanted - released)
            released = wanted
            await trio.sleep(PACE_S)

    @asynccontextmanager
    async def interval(self, tail_s: float = 0.0) -> AsyncIterator[Interval]:
        """Count waiting times until the block ends, and `tail_s` longer."""
        interval = Interval(trio.current_time())
        self.open.append(interval)
        yield interval
        await trio.sleep(tail_s)
        self.open.remove(interval)
        interval.ended = trio.current_time()

    async def _caller(self, client: coord.Client, number: int) -> None:
        value = bytes(self.options.value_bytes)
        clock = trio.current_time
        while True:
            due = await self._next_due() if self.is_paced else clock()
            sent = clock()
            number = (number + self.options.clients) % self.options.keys
            try:
                await client.put(key(number), value)
            except CoordError:
                self.failed += 1
            answered = clock()
            for interval in self.open:
                interval.since_sent.add(answered - sent)
                interval.since_due.add(answered - due)

    async def _next_due(self) -> float:
        while not self.due:
            await self._idle.park()
        return self.due.popleft()


@define(eq=False)
class Memory:
    """Private memory of the nodes over time. Stopped nodes are left out."""

    nodes: Sequence[Server]
    began: float = field(factory=time.monotonic)
    samples: list[tuple[float, dict[str, float]]] = field(factory=list)
    """Seconds since the start, and MiB for each node."""

    async def watch(self) -> None:
        while True:
            found = {node.name: mib for node in self.nodes if (mib := anonymous_mib(node))}
            self.samples.append((time.monotonic() - self.began, found))
            await trio.sleep(SAMPLE_S)

    def sums(self, first_s: float) -> list[tuple[float, float]]:
        """Return the sums for all nodes since a time."""
        return [(at, sum(found.values())) for at, found in self.samples if at >= first_s]


def anonymous_mib(node: Server) -> float:
    assert node.process is not None
    if node.process.poll() is not None:
        return 0.0
    lines = Path(f"/proc/{node.pid}/status").read_text().splitlines()
    return next((int(line.split()[1]) for line in lines if line.startswith("RssAnon:")), 0) / 1024


@define
class Figure:
    """One line of the result. `limit` is the largest allowed value, or None if it is only information."""

    what: str
    value: float
    unit: str = ""
    limit: float | None = None

    @property
    def holds(self) -> bool:
        return self.limit is None or self.value <= self.limit

    @property
    def line(self) -> str:
        limit = "" if self.limit is None else f"<= {self.limit:g}"
        verdict = "" if self.limit is None else "PASS" if self.holds else "FAIL"
        return f"{self.what:58} {self.value:10.1f} {self.unit:8}{limit:>8} {verdict}"


async def compact_all(client: coord.Client) -> None:
    """Compact all history, and wait until its space is free."""
    revision = await client.put(b"steady", b"")
    await client.compact(revision, physical=True, timeout=TIMEOUT_S)


async def late_follower(
    cluster: Cluster, load: Load, options: argparse.Namespace
) -> tuple[Interval, Callable[[], int]]:
    """Stop a follower until the others' logs no longer have what it needs.

    Return the effect of its return, and a function that counts its snapshots since then.
    """
    leader = await trio.to_thread.run_sync(cluster.leader)
    follower = next(node for node in cluster.nodes if node is not leader)
    log = follower.log_path
    await trio.to_thread.run_sync(follower.stop)
    async with load.interval() as stopped:
        wanted = options.behind_mib * MIB / options.value_bytes
        with trio.fail_after(TIMEOUT_S + wanted / options.rate):
            while True:
                await trio.sleep(SAMPLE_S)
                if stopped.count >= wanted:
                    break
    seen = log.stat().st_size
    async with load.interval(tail_s=1.0) as back:
        reached = metrics(leader.endpoint)["coord_server_proposals_applied_total"]
        follower.spawn()
        await trio.to_thread.run_sync(follower.wait_ready, TIMEOUT_S)
        with trio.fail_after(TIMEOUT_S):
            while True:
                there = await trio.to_thread.run_sync(metrics, follower.endpoint)
                if there["coord_server_proposals_applied_total"] >= reached:
                    break
                await trio.sleep(LOOK_S)
    return back, lambda: log.read_bytes()[seen:].count(SNAPSHOT_EVENT)


def slow_syncs(cluster: Cluster) -> list[tuple[float, float]]:
    """Return slow syncs from the nodes' logs: when they ended, by Trio's clock, and their milliseconds.

    If others use the disk too, a sync can delay a write for longer than all that is measured here.
    """
    epoch = time.time() - trio.current_time()
    found = []
    for node in cluster.nodes:
        for line in node.log_path.read_bytes().splitlines():
            if SLOW_SYNC_EVENT in line:
                event = json.loads(line)
                found.append((datetime.fromisoformat(event["ts"]).timestamp() - epoch, float(event["ms"])))
    return found


async def peak(load: Load, options: argparse.Namespace) -> float:
    async with load.interval() as closed_loop:
        await trio.sleep(options.peak_seconds)
    return closed_loop.a_second


def term(cluster: Cluster) -> int:
    return int(max(metrics(node.endpoint)["coord_server_raft_term"] for node in cluster.nodes))


async def measure(cluster: Cluster, options: argparse.Namespace) -> tuple[list[Figure], Memory]:
    seconds = options.minutes * 60
    options.endpoints = cluster.endpoints
    async with (
        connected(options, options.conns) as clients,
        coord.connect(cluster.endpoints) as operator,
        trio.open_nursery() as nursery,
    ):
        load = Load(options, clients)
        nursery.start_soon(load.run)
        peak_a_s = await peak(load, options)
        options.rate = options.rate or peak_a_s * options.share
        nursery.start_soon(load.pace, options.rate)
        print(
            f"peak {peak_a_s:.0f} puts a second; from now on {options.rate:.0f}, {options.minutes:g} minutes",
            flush=True,
        )
        memory = Memory(cluster.nodes)
        first_term = term(cluster)
        failed = load.failed
        nursery.start_soon(memory.watch)
        began = trio.current_time()
        async with load.interval() as all_of_it:
            async with load.interval() as plain:
                await trio.sleep(seconds * COMPACT_AT)
            async with load.interval(tail_s=1.0) as compaction:
                await compact_all(operator)
            print("compacted", flush=True)
            await trio.sleep_until(began + seconds * STOP_AT)
            snapshot, snapshots = await late_follower(cluster, load, options)
            print("a late follower is back", flush=True)
            calm = max(began + seconds * CALM_AT, trio.current_time())
            await trio.sleep_until(max(began + seconds, calm + seconds * CALM_LEAST))
        changes = term(cluster) - first_term
        syncs = slow_syncs(cluster)
        nursery.cancel_scope.cancel()
    results = [
        Figure("peak of puts", peak_a_s, "/s"),
        Figure("puts that were due", options.rate, "/s"),
        Figure("puts that were acknowledged", all_of_it.a_second, "/s"),
        *of_waits("sent", all_of_it.since_sent),
        *of_waits("due", all_of_it.since_due),
        Figure("writes that failed", load.failed - failed, "", 0),
        Figure("leader changes", changes, "", 0),
        *of_event("compaction", compaction, plain, syncs),
        Figure("late followers caught up otherwise than by snapshot", not snapshots(), "", 0),
        Figure("snapshots that the late follower got", snapshots(), "", 1),
        *of_event("snapshot", snapshot, plain, syncs),
        *of_memory(memory.sums(calm - began)),
    ]
    return results, memory


def of_waits(since: str, waits: Waits) -> Iterator[Figure]:
    for part in (0.5, 0.99, 0.999):
        yield Figure(f"p{part * 100:g} of all, since a write was {since}", waits.percentile_ms(part), "ms")
    yield Figure(f"longest wait of all, since a write was {since}", waits.longest_ms, "ms")


def of_event(name: str, event: Interval, plain: Interval, syncs: Sequence[tuple[float, float]]) -> Iterator[Figure]:
    slowest_ms = max((ms for ended, ms in syncs if event.began <= ended <= event.ended), default=0.0)
    yield Figure(f"{name}: took, and a second", event.ended - event.began, "s")
    yield Figure(f"{name}: throughput lost", max(0.0, 100 - 100 * event.a_second / plain.a_second), "%", 20)
    yield Figure(f"{name}: longest wait since a write was sent", event.since_sent.longest_ms, "ms", 250)
    yield Figure(f"{name}: longest wait since a write was due", event.since_due.longest_ms, "ms")
    yield Figure(f"{name}: longest sync of a log, 0 if none took 100 ms", slowest_ms, "ms")


def of_memory(sums: Sequence[tuple[float, float]]) -> Iterator[Figure]:
    half = len(sums) // 2
    before, after = (fmean(mib for _, mib in some) for some in (sums[:half], sums[half:]))
    slope, _ = linear_regression(*zip(*sums, strict=True))
    yield Figure("memory of the nodes at the end, mean", after, "MiB")
    yield Figure("memory: slope when calm", slope * 60, "MiB/min")
    yield Figure("memory: growth when calm", 100 * after / before - 100, "%", 10)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--share", type=float, default=0.8, help="part of the peak that is asked for")
    parser.add_argument("--rate", type=float, default=0.0, help="writes a second instead")
    parser.add_argument("--peak-seconds", type=float, default=30.0, help="how long to measure the peak")
    parser.add_argument("--behind-mib", type=float, default=160.0, help="what is written while a follower is stopped")
    parser.add_argument("--conns", type=int, default=10)
    parser.add_argument("--clients", type=int, default=1_000)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--check", action="store_true", help="end with status 1 if a figure misses its limit")
    parser.add_argument("--json", type=Path, help="write the figures, and memory over time, here")
    return parser.parse_args()


def main() -> int:
    options = parse_arguments()
    with running(3, *FLAGS, logs=True) as cluster:
        results, memory = trio.run(measure, cluster, options)
    if options.json is not None:
        figures = [{**asdict(figure), "holds": figure.holds} for figure in results]
        options.json.write_text(json.dumps({"figures": figures, "memory_mib": memory.samples}) + "\n")
    for figure in results:
        print(figure.line)
    return int(options.check and not all(figure.holds for figure in results))


if __name__ == "__main__":
    sys.exit(main())
