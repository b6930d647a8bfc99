"""Measures how long a cluster of three acknowledges no writes when a node is lost, and checks that no write is lost.

    make bench NAME=failover                      all of these
    make bench NAME=failover ARGS="--kills 30"    kill -9 of the leader
    make bench NAME=failover ARGS="--pauses 30"   SIGSTOP of the leader; SIGCONT once another has led for a while
    make bench NAME=failover ARGS="--rolling 3"   graceful restarts of all nodes, one by one, so many times

100 clients use 10 connections to all three nodes. Each sends its next put after the answer to the last. A write that
ends as `OutcomeUnknown` is not repeated. Each time, the program prints the longest time between two acknowledged
writes. Then the node must follow again, and every acknowledged write since the last check must be there.

The exit status is 1 if a write is missing, a node does not return, or a limit is exceeded. The limit after kills is 300
ms at the 95th percentile. After pauses, it is two election timeouts. In a rolling restart, it is 300 ms each time, and
no write may fail.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import trio
from attrs import asdict, define, field, frozen

import coord
from coord.config import ServeConfig
from coord.errors import CoordError, OutcomeUnknown
from harness.cluster import Cluster, metrics, running
from launcher import Server

PREFIX = "w/"
SLOTS = 1_000
"""The keys of one client, which it writes in turn. They are more than its writes between two checks, so a lost write
always shows."""
PAGE = 10_000
COMPACTION = ("--auto-compaction-mode=periodic", "--auto-compaction-retention=10s")
"""Otherwise the store grows by 200 000 revisions between two losses, and each start takes longer."""
RECOVER_TIMEOUT_S = 30.0
RETRY_S = 0.001
PAUSE_ELECTIONS = 2
"""How many election timeouts the replacement of a paused leader may take."""


@define
class Loss:
    """The effect of one loss of a node."""

    node: str
    gap_ms: float
    back_ms: float
    missing: int
    unknown: int
    refused: int

    @property
    def failed(self) -> int:
        return self.unknown + self.refused


@define(eq=False)
class Load:
    """The clients, and their answers."""

    value: bytes
    settle_s: float
    """How long writes must succeed before and after a loss."""
    acknowledged: dict[bytes, int] = field(factory=dict)
    """The revision of each write since the last check."""
    count: int = 0
    unknown: int = 0
    refused: int = 0
    last_at: float = 0.0
    gap_s: float = 0.0
    may_write: trio.Event = field(factory=trio.Event)
    """Not set while a check reads everything."""

    async def run(self, endpoints: Sequence[str], connections: int, clients: int) -> None:
        self.may_write.set()
        async with trio.open_nursery() as nursery:
            for number in range(connections):
                at = number % len(endpoints)
                mine = range(number, clients, connections)
                nursery.start_soon(self._connection, [*endpoints[at:], *endpoints[:at]], mine)

    async def _connection(self, endpoints: Sequence[str], numbers: range) -> None:
        async with coord.connect(endpoints) as client, trio.open_nursery() as nursery:
            for number in numbers:
                nursery.start_soon(self._client, client, number)

    async def _client(self, client: coord.Client, number: int) -> None:
        written = 0
        while True:
            await self.may_write.wait()
            key = b"%s%d/%d" % (PREFIX.encode(), number, written % SLOTS)
            written += 1
            try:
                revision = await client.put(key, self.value)
            except OutcomeUnknown:
                self.unknown += 1
            except CoordError:
                self.refused += 1
                await trio.sleep(RETRY_S)
            else:
                now = trio.current_time()
                self.gap_s = max(self.gap_s, now - self.last_at)
                self.last_at = now
                self.count += 1
                self.acknowledged[key] = revision

    async def go_on(self) -> None:
        """Wait until writes are acknowledged again, and continue for a while."""
        wanted = self.count + 100
        with trio.fail_after(RECOVER_TIMEOUT_S):
            while True:
                await trio.sleep(0.005)
                if self.count >= wanted:
                    break
        await trio.sleep(self.settle_s)

    async def check(self, client: coord.Client) -> int:
        """Return how many acknowledged writes since the last check are missing."""
        self.may_write = trio.Event()
        expected, self.acknowledged = self.acknowledged, {}
        found = {}
        async for pair in client.range(PREFIX, prefix=True, keys_only=True, page=PAGE, timeout=RECOVER_TIMEOUT_S):
            found[pair.key] = pair.mod_revision
        self.may_write.set()
        return sum(found.get(key, 0) < revision for key, revision in expected.items())


async def leader_of(nodes: Sequence[Server]) -> Server:
    """Return the leader."""
    with trio.fail_after(RECOVER_TIMEOUT_S):
        while True:
            for node in nodes:
                try:
                    async with coord.connect(node.endpoint, timeout=1) as client:
                        status = await client.status()
                except CoordError:
                    continue
                if status.leader_id == status.header.member_id:
                    return node
            await trio.sleep(0.05)


async def kill(cluster: Cluster, node: Server, load: Load) -> tuple[float, float]:
    """Kill a node, and start it again when the others are ready."""
    node.kill()
    gap_s = await gap_without(load)
    return gap_s, await start(cluster, node)


async def pause(cluster: Cluster, node: Server, load: Load) -> tuple[float, float]:
    """Pause a node, and resume it when the others are ready."""
    os.kill(node.pid, signal.SIGSTOP)
    try:
        gap_s = await gap_without(load)
        leader = await leader_of([other for other in cluster.nodes if other is not node])
    finally:
        os.kill(node.pid, signal.SIGCONT)
    started = trio.current_time()
    wanted = await applied(leader)
    with trio.fail_after(RECOVER_TIMEOUT_S):
        while True:
            if await applied(node) >= wanted:
                break
            await trio.sleep(RETRY_S)
    return gap_s, trio.current_time() - started


async def restart(cluster: Cluster, node: Server, load: Load) -> tuple[float, float]:
    """Shut a node down gracefully and start it again. The effects of its return count too."""
    await trio.to_thread.run_sync(node.stop)
    back_s = await start(cluster, node)
    return await gap_without(load), back_s


async def gap_without(load: Load) -> float:
    await load.go_on()
    return load.gap_s


async def start(cluster: Cluster, node: Server) -> float:
    """Start a node, and return how long it takes until it is ready."""
    started = trio.current_time()
    node.spawn()
    await trio.to_thread.run_sync(node.wait_ready, RECOVER_TIMEOUT_S)
    return trio.current_time() - started


async def applied(node: Server) -> float:
    return (await trio.to_thread.run_sync(metrics, node.endpoint))["coord_server_proposals_applied_total"]


@frozen
class Fault:
    """A way to lose a node, with its limits."""

    name: str
    lose: Callable[[Cluster, Server, Load], Awaitable[tuple[float, float]]]
    limit_ms: float
    """The longest allowed gap between two acknowledged writes, in the share `part` of all losses."""
    part: float = 0.95
    may_fail: bool = True
    """False if no write may fail."""

    def verdict(self, losses: Sequence[Loss]) -> str:
        """Return what is wrong, or an empty string."""
        if any(loss.missing for loss in losses):
            return "acknowledged writes are missing"
        if not self.may_fail and any(loss.failed for loss in losses):
            return "writes have failed"
        gap_ms = percentile(sorted(loss.gap_ms for loss in losses), self.part)
        return f"{gap_ms:.0f} ms is more than {self.limit_ms:.0f}" if gap_ms > self.limit_ms else ""

    def summary(self, losses: Sequence[Loss]) -> str:
        gaps = sorted(loss.gap_ms for loss in losses)
        p50_ms = percentile(gaps, 0.5)
        p95_ms = percentile(gaps, 0.95)
        verdict = self.verdict(losses)
        return (
            f"{self.name}: longest gap between acknowledged writes, ms: p50 {p50_ms:.0f}  p95 {p95_ms:.0f}  "
            f"max {gaps[-1]:.0f}; missing {sum(loss.missing for loss in losses)}, "
            f"failed {sum(loss.failed for loss in losses)}: " + (f"FAILED, {verdict}" if verdict else "holds")
        )


async def measure(cluster: Cluster, options: argparse.Namespace, faults: Sequence[Fault]) -> dict[str, list[Loss]]:
    """Lose nodes in each way, as often as requested, under load. Print each loss."""
    load = Load(bytes(options.value_bytes), options.settle_s)
    losses: dict[str, list[Loss]] = {}
    async with coord.connect(cluster.endpoints, timeout=RECOVER_TIMEOUT_S) as client, trio.open_nursery() as nursery:
        endpoints = [node.endpoint for node in cluster.nodes]
        nursery.start_soon(load.run, endpoints, options.conns, options.clients)
        print(" ".join(f"{name:>8}" for name in ("way", "node", "gap ms", "back ms", "missing", "unknown", "refused")))
        for fault in faults:
            losses[fault.name] = found = []
            for number in range(vars(options)[fault.name]):
                nodes = cluster.nodes if fault.lose is restart else [await leader_of(cluster.nodes)]
                for node in nodes:
                    loss = await lose(fault, cluster, node, load, client)
                    found.append(loss)
                    figures = (loss.gap_ms, loss.back_ms, loss.missing, loss.unknown, loss.refused)
                    line = " ".join(f"{figure:>8.0f}" for figure in figures)
                    print(f"{fault.name:>8} {node.name:>4} {number + 1:>3} {line}", flush=True)
        nursery.cancel_scope.cancel()
    print(f"{load.count} writes acknowledged, {load.unknown} of unknown outcome, {load.refused} refused")
    return losses


async def lose(fault: Fault, cluster: Cluster, node: Server, load: Load, client: coord.Client) -> Loss:
    """Lose a node under load, and wait until it follows again."""
    await load.go_on()
    unknown = load.unknown
    refused = load.refused
    load.gap_s = 0.0
    gap_s, back_s = await fault.lose(cluster, node, load)
    if (await leader_of(cluster.nodes)) is node:
        raise RuntimeError(f"{node.name} was gone, and leads again")
    missing = await load.check(client)
    return Loss(node.name, gap_s * 1000, back_s * 1000, missing, load.unknown - unknown, load.refused - refused)


def percentile(ordered: Sequence[float], part: float) -> float:
    return ordered[max(0, math.ceil(part * len(ordered)) - 1)]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kills", type=int, default=0)
    parser.add_argument("--pauses", type=int, default=0)
    parser.add_argument("--rolling", type=int, default=0)
    parser.add_argument("--conns", type=int, default=10)
    parser.add_argument("--clients", type=int, default=100)
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--settle-s", type=float, default=1.0, help="how long writes go on before and after each loss")
    parser.add_argument("--limit-ms", type=float, default=300.0, help="of the gap after a kill or a graceful shutdown")
    parser.add_argument("--json", type=Path, help="write what each loss cost here")
    options = parser.parse_args()
    if not options.kills + options.pauses + options.rolling:
        options.kills, options.pauses, options.rolling = 30, 30, 3
    return options


def main() -> int:
    options = parse_arguments()
    faults = (
        Fault("kills", kill, options.limit_ms),
        Fault("pauses", pause, PAUSE_ELECTIONS * ServeConfig().election_timeout_ms),
        Fault("rolling", restart, options.limit_ms, part=1.0, may_fail=False),
    )
    with running(3, *COMPACTION) as cluster:
        losses = trio.run(measure, cluster, options, [fault for fault in faults if vars(options)[fault.name]])
    if options.json is not None:
        options.json.write_text(json.dumps({name: [asdict(loss) for loss in some] for name, some in losses.items()}))
    for fault in faults:
        if fault.name in losses:
            print(fault.summary(losses[fault.name]))
    return int(any(fault.verdict(losses[fault.name]) for fault in faults if fault.name in losses))


if __name__ == "__main__":
    sys.exit(main())
