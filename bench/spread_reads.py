"""Measures the rate and the CPU time of gets on three members, with clients that may spread their reads and without.

    make bench NAME=spread_reads ARGS="--cpus 0.2"              each member is limited to a fifth of a CPU; needs root
    make bench NAME=spread_reads                                no limit
    make bench NAME=spread_reads ARGS="--conns 1 --clients 1"   a lone get

The loads alternate. In one, clients know only the leader, and so cannot spread. In the other, they know all members.
They spread only if the leader is saturated. Limits give each member CPU time of its own, as separate hosts would.
With `--check`, the exit status is 1 unless the second load has 1.2 times the rate, or 0.9 times without a limit.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from operator import sub
from pathlib import Path

import trio

import coord
from harness.cluster import Cluster, running
from load import cpu_s
from loads.coordload import callers, connected, fill
from loads.cycles import key

RATE_MIN_WITH_LIMIT = 1.2
RATE_MIN = 0.9
CGROUPS = Path("/sys/fs/cgroup")
PERIOD_US = 100_000
"""That of Docker, Kubernetes and systemd."""


@contextmanager
def cpu_limit(cpus: float) -> Iterator[Path]:
    """Make a cgroup with a CPU quota, and yield the file that takes its processes. They must end before it does."""
    is_v1 = (CGROUPS / "cpu").is_dir()
    group = Path(tempfile.mkdtemp(prefix="coord-bench-", dir=CGROUPS / "cpu" if is_v1 else CGROUPS))
    try:
        (group / ("cpu.cfs_quota_us" if is_v1 else "cpu.max")).write_text(str(round(cpus * PERIOD_US)))
        yield group / "cgroup.procs"
    finally:
        group.rmdir()


async def load(cluster: Cluster, endpoints: str, options: argparse.Namespace) -> dict[str, float]:
    """Return the gets a second, and the microseconds of CPU time for each. Connecting does not count."""
    done = 0

    async def run(client: coord.Client) -> None:
        nonlocal done
        while True:
            await client.get(key(done % options.keys))
            done += 1

    def sample() -> list[float]:
        return [done, time.monotonic(), time.process_time(), *(cpu_s(node.pid) for node in cluster.nodes)]

    async with (
        connected(argparse.Namespace(endpoints=endpoints), options.conns) as clients,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(callers, clients, options.clients, run)
        await trio.sleep(options.warm_up)
        before = sample()
        await trio.sleep(options.seconds)
        gets, took_s, client_s, *members_s = map(sub, sample(), before)
        nursery.cancel_scope.cancel()
    spent_s = {"busiest": max(members_s), "all members": sum(members_s), "client": client_s}
    return {"gets": gets / took_s} | {who: 1e6 * one / gets for who, one in spent_s.items()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--conns", type=int, default=10)
    parser.add_argument("--clients", type=int, default=1000)
    parser.add_argument("--cpus", type=float, default=0.0, help="the limit of each member")
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each load")
    parser.add_argument("--warm-up", type=float, default=3.0, help="seconds before those")
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    pairs = []
    print("gets a second, and microseconds of CPU time for each: without spreading, and with it")
    with ExitStack() as stack:
        try:
            limits = [stack.enter_context(cpu_limit(options.cpus)) for _ in range(3 if options.cpus else 0)]
        except OSError as error:
            parser.error(f"--cpus needs root and cgroups with the cpu controller: {error}")
        cluster = stack.enter_context(running(3))
        trio.run(
            fill,
            argparse.Namespace(endpoints=cluster.endpoints, conns=1, clients=100, keys=options.keys, value_bytes=256),
        )
        for limit, node in zip(limits, cluster.nodes, strict=False):
            limit.write_text(str(node.pid))
        for _ in range(options.pairs):
            alone, spread = (
                trio.run(load, cluster, to, options) for to in (cluster.leader().endpoint, cluster.endpoints)
            )
            print("; ".join(f"{name} {alone[name]:.0f}, {spread[name]:.0f}" for name in alone), flush=True)
            pairs.append({name: spread[name] / alone[name] for name in alone})
    ratios = {name: statistics.median(pair[name] for pair in pairs) for name in pairs[0]}
    print("median ratios:", "; ".join(f"{name} {ratio:.2f}" for name, ratio in ratios.items()))
    return int(options.check and ratios["gets"] < (RATE_MIN_WITH_LIMIT if options.cpus else RATE_MIN))


if __name__ == "__main__":
    sys.exit(main())
