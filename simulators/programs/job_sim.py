"""Simulates `once`, claims and partitions, under the plans and faults of `recipe_sim`.

    python -m simulators.programs.job_sim --seed 7 --trace
    python -m simulators.programs.job_sim --seeds 0:100

A run fails in these cases:

- two programs own one job, item or partition, or fences do not rise
- a recorded success is repeated, or work counts as done that nobody finished
- an item is lost, or has too many attempts
- after the faults, the queue is not emptied, jobs do not run, or the partitions are not even
"""

from __future__ import annotations

import random
import sys
from collections import Counter
from collections.abc import Callable
from typing import Final

import trio

from coord.client.client import Client
from coord.testing.checks.history import History
from coord.testing.cluster import Cluster, open_cluster
from coord.testing.deterministic import Trace, fork, run_traced
from simulators.nodes.clients import World
from simulators.nodes.convergence import converge
from simulators.nodes.faults import Nemesis
from simulators.programs.job_programs import NAMES, JobObserver, JobProgram
from simulators.programs.recipe_programs import QUEUE
from simulators.programs.recipe_sim import (
    ALL_FAULTS,
    COVERAGE_SEEDS,
    DURATION_S_MAX,
    QUIET_S,
    Plan,
    Report,
    check_effects,
)
from simulators.seeds import play

SETTLES_WITHIN_S: Final = 40
MUST_HAPPEN: Final = (
    "job owned",
    "item owned",
    "partition owned",
    "runs spared",
    "repeats",
    "repeats refused",
    "items set aside",
    "sessions lost",
)


def run(seed: int, show: Callable[[str], None] | None = None) -> Report:
    """Run a seed and check it. Raises unexpected errors of nodes and clients."""
    report = Report(Plan.of(seed))
    trace = run_traced(seed, lambda trace: _play(report, trace), DURATION_S_MAX, show)
    report.digest, report.lines = trace.digest, trace.lines
    return report


async def _play(report: Report, trace: Trace) -> None:
    plan, observer = report.plan, JobObserver(trace)
    randomness = random.Random(plan.seed)
    async with open_cluster(3, seed=plan.seed, trace=trace, **plan.options) as cluster, trio.open_nursery() as nursery:
        ends_at = trio.current_time() + plan.seconds
        for index in range(plan.programs):
            nursery.start_soon(_supervise, cluster, observer, fork(randomness), f"p{index}")
        faults = {name: ALL_FAULTS[name] for name in plan.faults}
        await Nemesis(cluster, fork(randomness), faults, ends_at).run(max(plan.tracks, 1))
        await trio.sleep_until(ends_at)
        observer.is_calm = True
        report.found += await converge(cluster, World(cluster.processes, History(), fork(randomness), trace, ends_at))
        runs_before = observer.happened["job owned"]
        await cluster.advance(QUIET_S)
        async with cluster.client("checker") as client:
            for _ in range(SETTLES_WITHIN_S):
                if not (unsettled := await _unsettled(client, observer, runs_before)):
                    break
                await cluster.advance(1.0)
            report.found += unsettled
            await check_effects(report, client)
        observer.over.set()
    report.found += observer.violations
    report.happened = observer.happened


async def _supervise(cluster: Cluster, observer: JobObserver, randomness: random.Random, name: str) -> None:
    """Run a program, and start it again after it was killed."""
    while not observer.is_over:
        run = observer.running[name] = f"{name}@{trio.current_time():.1f}"
        await cluster.launch(name, JobProgram(cluster, observer, fork(randomness), run).main).ended.wait()
        del observer.running[name]
        await trio.sleep(0.5)


async def _unsettled(client: Client, observer: JobObserver, runs_before: int) -> list[str]:
    kvs = [kv async for kv in client.range(f"{QUEUE}/", prefix=True) if b"/set-aside/records/" not in kv.key]
    aside = {kv.value for kv in kvs if b"/set-aside/" in kv.key}
    observer.happened["items set aside"] = len(aside)
    found = [f"{kv.key!r} is left" for kv in kvs if kv.value not in aside and b"/waiting/" not in kv.key]
    kept = {kv.value for kv in kvs} | {work.encode() for work in observer.finished}
    found += [f"{item!r} is lost" for item, is_put in observer.put.items() if is_put and item not in kept]
    owners = Counter(observer.working[name][0] for name in NAMES if name in observer.working)
    shares = [owners[run] for run in observer.running.values()]
    if sum(shares) != len(NAMES) or max(shares) - min(shares) > 1:
        found.append(f"the shares are {shares}")
    return found + ["no job runs"] * (observer.happened["job owned"] == runs_before)


if __name__ == "__main__":
    sys.exit(min(play(None, run, MUST_HAPPEN, COVERAGE_SEEDS), 1))
