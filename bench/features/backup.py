"""Compares the waits of writes with and without a backup at the same time.

    make bench NAME=backup ARGS="--size-gb 4 --check"   the exit status is 1 if the p99 rises by a quarter or more
    make bench NAME=backup ARGS="--size-gb 0.1"         a quick trial, some minutes

Three nodes hold the data, and get writes at a steady rate. `coord snapshot save` fetches a backup from the leader or
from a follower, and reads it back, on the CPUs of the nodes. A backup takes minutes, and the speed of a shared
machine drifts in that time. So the command is stopped and continued each second. The node makes a chunk only when it
is asked, so the backup rests meanwhile. The result compares the writes beside the backup with those in its rests. The
writes before and after the backup are shown too.
"""

from __future__ import annotations

import argparse
import random
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import trio

import coord
from coord.limits import GIB, KIB
from harness.cluster import Cluster, running
from loads.coordload import connected
from steady import Load, Waits

RATIO_MAX = 1.25
"""While a store of 4 GB is backed up, the p99 of writes may rise by less than a quarter."""
WRITES_AT_ONCE = 64
SETTLE_S = 5.0
RUN_S = 0.7
TAIL_S = 0.03
REST_S = 0.27


async def fill(client: coord.Client, size_bytes: int, value_bytes: int) -> None:
    """Write as many keys as the size needs."""
    numbers = iter(range(size_bytes // value_bytes))
    value = bytes(value_bytes)

    async def write() -> None:
        for number in numbers:
            await client.put(b"filled/%012d" % number, value)

    async with trio.open_nursery() as nursery:
        for _ in range(WRITES_AT_ONCE):
            nursery.start_soon(write)


async def save(load: Load, endpoint: str, file: Path) -> tuple[Waits, Waits, float]:
    """Make a backup, as an operator would. Return the waits in its rests and beside it, and how long it ran."""
    command = [sys.executable, "-m", "coord", "snapshot", "save", str(file), f"--endpoints={endpoint}"]
    resting = Waits()
    beside = Waits()
    ran_s = 0.0
    process = await trio.lowlevel.open_process(command, stdout=subprocess.DEVNULL)
    try:
        while process.poll() is None:
            # With equal lengths, the nodes' regular flushes could keep falling into the rests.
            run_s = RUN_S * random.uniform(0.5, 1.5)
            # Writes that are under way at a change count for the backup.
            async with load.interval(tail_s=TAIL_S) as interval:
                process.send_signal(signal.SIGCONT)
                await trio.sleep(run_s)
                process.send_signal(signal.SIGSTOP)
            beside.buckets.update(interval.since_sent.buckets)
            ran_s += run_s
            async with load.interval() as interval:
                await trio.sleep(REST_S)
            resting.buckets.update(interval.since_sent.buckets)
    finally:
        process.kill()
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return resting, beside, ran_s


async def measure(cluster: Cluster, options: argparse.Namespace) -> list[float]:
    """Return the ratio of each backup."""
    options.endpoints = cluster.endpoints
    options.conns = len(cluster.nodes)
    ratios = []
    with tempfile.TemporaryDirectory(prefix="coord-backup-", dir=options.to) as directory:
        async with connected(options, options.conns) as clients, trio.open_nursery() as nursery:
            began = time.monotonic()
            await fill(clients[0], int(options.size_gb * GIB), int(options.value_kib * KIB))
            print(f"{options.size_gb:g} GB written in {time.monotonic() - began:.0f} s", flush=True)
            load = Load(options, clients)
            nursery.start_soon(load.run)
            nursery.start_soon(load.pace, options.rate)
            for number in range(options.pairs):
                leader = await trio.to_thread.run_sync(cluster.leader)
                source = next(node for node in cluster.nodes if (node is leader) == (options.source == "leader"))
                await trio.sleep(SETTLE_S)
                async with load.interval() as before:
                    await trio.sleep(options.seconds)
                resting, beside, ran_s = await save(load, source.endpoint, Path(directory, f"backup-{number}"))
                async with load.interval() as after:
                    await trio.sleep(options.seconds)
                ratios.append(beside.percentile_ms(0.99) / resting.percentile_ms(0.99))
                print(line("before", before.since_sent), line("in its rests", resting), sep="\n")
                print(line("beside a backup", beside), line("after", after.since_sent), sep="\n")
                print(f"{'ratio of the p99':16} {ratios[-1]:.2f}; the backup ran for {ran_s:.0f} s", flush=True)
            print(f"{load.failed} writes failed")
            nursery.cancel_scope.cancel()
    return ratios


def line(name: str, waits: Waits) -> str:
    shown = " ".join(f"p{part * 100:g} {waits.percentile_ms(part):7.1f}" for part in (0.5, 0.99, 0.999))
    return f"{name:16} {shown} longest {waits.longest_ms:7.1f} ms, {waits.buckets.total()} writes"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size-gb", type=float, default=4.0)
    parser.add_argument("--value-kib", type=float, default=4.0, help="size of the values that fill the store")
    parser.add_argument("--value-bytes", type=int, default=256, help="size of the values that are written meanwhile")
    parser.add_argument("--keys", type=int, default=10_000, help="how many keys are written meanwhile")
    parser.add_argument("--clients", type=int, default=50)
    parser.add_argument("--rate", type=float, default=1_000.0, help="writes a second")
    parser.add_argument("--pairs", type=int, default=1, help="how many backups")
    parser.add_argument("--seconds", type=float, default=10.0, help="length of the intervals before and after a backup")
    parser.add_argument("--source", choices=("leader", "follower"), default="leader", help="who sends the backup")
    parser.add_argument("--to", help="directory for the backup, best on another disk")
    parser.add_argument("--check", action="store_true", help="end with status 1 if the ratio is too large")
    options = parser.parse_args()
    with running(3, f"--quota-backend-bytes={int(3 * options.size_gb * GIB) + GIB}") as cluster:
        ratio = median(trio.run(measure, cluster, options))
    is_good = ratio < RATIO_MAX
    print(f"median ratio of the p99: {ratio:.2f}, wanted is less than {RATIO_MAX:g}: {'PASS' if is_good else 'FAIL'}")
    return int(options.check and not is_good)


if __name__ == "__main__":
    sys.exit(main())
