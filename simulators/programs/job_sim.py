"""Simulates `once`, claims and partitions, under the plans and faults of `recipe_sim`.

    python -m simulators.programs.job_sim --seed 7 --trace
    python -m simulators.programs.job_sim --seeds 0:100

Some hosts have a wrong date, and the callers of one job differ in schedule and time zone. Seeds also draw reverts,
imports, copied owners and a full store (`job_operator`), and lost deals and workers of release 2.0 (`deals`).

A run fails in these cases:

- two programs own one job, item or partition, or fences do not rise
- a recorded success is repeated, or work counts as done that nobody finished
- an item is lost, has too many attempts, or begins before its delay is over (S50)
- after the faults, the queue is not emptied, jobs do not run, or the partitions are not even
- after the faults, a worker goes on waiting beside a free item
- the same, with new sessions in a full store (S16), or beside copies of earlier owners (S51)
"""

from __future__ import annotations

import math
import random
import sys
from collections.abc import Callable
from types import SimpleNamespace
from typing import Final
from unittest.mock import patch

import trio

from coord.client.client import Client
from coord.errors import CoordError, ResourceExhausted
from coord.testing.checks.history import History
from coord.testing.cluster import open_cluster
from coord.testing.deterministic import Trace, fork, run_traced
from simulators.nodes.convergence import converge
from simulators.nodes.faults import Nemesis
from simulators.nodes.workloads.clients import World
from simulators.programs.deals import EVENTS, QUEUE, Deals, open_deals
from simulators.programs.job_operator import FEATURES, FORCED, FULL_STORE, Operator
from simulators.programs.job_programs import NAMES, NEW_NAME, TICK, JobObserver, JobProgram, unix_time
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
PERIODS_KEPT: Final = 2
MUST_HAPPEN: Final = (
    "job owned",
    "item owned",
    "partition owned",
    "runs spared",
    "repeats",
    "repeats refused",
    "items set aside",
    "sessions lost",
    "periods refused",
    "calls beside another schedule",
    "revert",
    "import",
    "copy of owners",
    FULL_STORE,
    *EVENTS,
)


def run(
    seed: int,
    show: Callable[[str], None] | None = None,
    plan: Plan | None = None,
    features: tuple[str, ...] | None = None,
) -> Report:
    """Run a seed and check it. Raises unexpected errors of nodes and clients."""
    report = Report(plan or Plan.of(seed))
    randomness = random.Random(f"features {seed}")
    drawn = tuple(name for name in FEATURES if randomness.random() < 0.5) if features is None else features
    clock = SimpleNamespace(time=unix_time)
    with (
        patch("coord.client.recipes.session.time", clock),
        patch("coord.client.recipes.queue.memory.time", clock),
        patch("coord.client.recipes.jobs.caller.PERIODS_KEPT", PERIODS_KEPT),
    ):
        trace = run_traced(seed, lambda trace: _play(report, trace, drawn), DURATION_S_MAX, show)
    report.digest = trace.digest
    report.lines = trace.lines
    return report


async def _play(report: Report, trace: Trace, features: tuple[str, ...]) -> None:
    plan = report.plan
    observer = JobObserver(trace, may_rewind=FORCED in features)
    randomness = random.Random(plan.seed)
    async with (
        open_cluster(3, seed=plan.seed, trace=trace, founds_newest=False, **plan.options) as cluster,
        open_deals(cluster, plan.seed, math.inf) as deals,
        trio.open_nursery() as nursery,
    ):
        async with cluster.client("operator") as client:
            await client.set_cluster_version()
        operator = Operator(cluster, observer, fork(randomness), features)
        ends_at = deals.ends_at = trio.current_time() + plan.seconds
        for index in range(plan.programs):
            nursery.start_soon(_supervise, deals, observer, fork(randomness), f"p{index}")
        faults = {name: ALL_FAULTS[name] for name in plan.faults}
        async with trio.open_nursery() as operating:
            operating.start_soon(operator.run)
            await Nemesis(cluster, fork(randomness), faults, ends_at).run(max(plan.tracks, 1))
            await trio.sleep_until(ends_at)
            operating.cancel_scope.cancel()
        observer.is_calm = True
        report.found += await converge(cluster, World(cluster.processes, History(), fork(randomness), trace, ends_at))
        async with cluster.client("checker") as client:
            if FULL_STORE in features:
                await _start_in_full_store(client, operator)
            deals.nursery.start_soon(deals.check_waits)
            runs_before = observer.happened["job owned"]
            await cluster.advance(QUIET_S)
            for _ in range(SETTLES_WITHIN_S):
                if not (unsettled := await _unsettled(client, observer, runs_before)):
                    break
                await cluster.advance(1.0)
            report.found += unsettled
            await check_effects(report, client)
            await _check_bound(report, client)
        observer.over.set()
    report.found += observer.violations + deals.found
    report.happened = observer.happened + deals.happened


async def _start_in_full_store(client: Client, operator: Operator) -> None:
    """Leave a backlog in a store that stays full, and start all programs anew."""
    cluster = operator.cluster
    observer = operator.observer
    for name in list(observer.running):
        await cluster.kill(name)
    for number in range(3):
        item = b"last item %d" % number
        while item not in observer.put:
            try:
                await client.queue(QUEUE).put(item)
                observer.put[item] = True
            except ResourceExhausted:
                await cluster.advance(1.0)  # the alarm of the operator's last filling has not ended yet
    operator.fill(has_allowance=True)
    observer.happened[FULL_STORE] += 1


async def _check_bound(report: Report, client: Client) -> None:
    """S50: hosts with a wrong date have not made the job forget the present."""

    async def work(_: object) -> None:
        await trio.sleep(0.1)

    try:
        async with client.session() as session:
            await session.once(TICK, work, every=1)
    except CoordError as error:
        report.found.append(f"the present period is refused: {error}")


async def _supervise(deals: Deals, observer: JobObserver, randomness: random.Random, name: str) -> None:
    """Run a program, and start it again after it was killed."""
    cluster = deals.cluster
    while not observer.is_over:
        run = observer.running[name] = f"{name}@{trio.current_time():.1f}"
        await cluster.launch(name, JobProgram(cluster, observer, deals, fork(randomness), run).main).ended.wait()
        del observer.running[name]
        await trio.sleep(0.5)


async def _unsettled(client: Client, observer: JobObserver, runs_before: int) -> list[str]:
    kvs = [kv async for kv in client.range(f"{QUEUE}/", prefix=True) if b"/set-aside/records/" not in kv.key]
    aside = {kv.value for kv in kvs if b"/set-aside/" in kv.key}
    observer.happened["items set aside"] = len(aside)
    found = [f"{kv.key!r} is left" for kv in kvs if kv.value not in aside and b"/waiting/" not in kv.key]
    kept = {kv.value for kv in kvs} | {work.encode() for work in observer.finished}
    if not observer.may_rewind:
        found += [f"{item!r} is lost" for item, is_put in observer.put.items() if is_put and item not in kept]
    # A program that was killed still counts as working, also on a name that nobody lists any more.
    runs = list(observer.running.values())
    owners = {name: run for name, (run, _) in observer.working.items() if name in (*NAMES, NEW_NAME) and run in runs}
    shares = [list(owners.values()).count(run) for run in runs]
    if not owners.keys() >= {*NAMES} or max(shares) - min(shares) > 1:
        found.append(f"the shares are {shares}")
    return found + ["no job runs"] * (observer.happened["job owned"] == runs_before)


if __name__ == "__main__":
    sys.exit(min(play(None, run, MUST_HAPPEN, COVERAGE_SEEDS), 1))
