"""Simulates supervisors whose runs outlast their sessions, under the plans and faults of `recipe_sim`.

    python -m simulators.programs.supervisor_sim --seed 7 --trace
    python -m simulators.programs.supervisor_sim --seeds 0:100

The work cannot be cancelled while it waits, like a blocking call. Half of the seeds restore a recent backup.

A run fails in these cases:

- a run is recorded as a success that was cancelled, passed its limit, knew of its loss, or missed a fenced write
- a period has a run beside or after the one that was recorded late
- a restored cluster records a run that began in the old one
"""

from __future__ import annotations

import random
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Final, cast
from unittest.mock import patch

import trio
from attrs import define, field

import coord
from coord.client.recipes.jobs.caller import Caller as JobCaller
from coord.client.recipes.jobs.caller import record_late
from coord.client.steps import Steps
from coord.client.work_keys import records
from coord.errors import CoordError
from coord.testing.checks.history import History
from coord.testing.cluster import Cluster, open_cluster
from coord.testing.deterministic import Trace, fork, run_traced
from simulators.nodes.faults import Nemesis
from simulators.nodes.restores import Backup, Disaster, RestoreMethod, back_up
from simulators.nodes.workloads.clients import Caller, World
from simulators.programs.recipe_programs import EFFECT, TTL_S
from simulators.programs.recipe_sim import ALL_FAULTS, COVERAGE_SEEDS, DURATION_S_MAX, QUIET_S, Plan, Report
from simulators.seeds import play

JOBS: Final = ("a", "b", "c")
PERIOD_S: Final = 8
LIMIT_S: Final = 2.5 * TTL_S
MUST_HAPPEN: Final = ("recorded late", "not recorded", "limits passed", "complete across a restore")


@define(eq=False)
class _Observer:
    report: Report
    complete: set[tuple[str, int]] = field(factory=set)
    """The job and fence of each run that may count as a success."""
    last_fence: dict[tuple[int, str, str], int] = field(factory=dict)
    """By cluster, job and period."""
    recorded: set[tuple[int, str, str]] = field(factory=set)

    async def work(self, client: coord.Client, randomness: random.Random, job: str, run: coord.Run) -> None:
        period = _period_of(cast("JobCaller", run._held.contender))
        if period in self.recorded:
            self.report.found.append(f"{period} is repeated after its late record")
        self.last_fence[period] = run.fence
        began_at = trio.current_time()
        is_whole = True
        with trio.CancelScope(shield=True):
            for _ in range(2):
                if randomness.random() < 0.4:
                    try:
                        await client.put(EFFECT + job, b"%d" % run.fence, fence=run)
                    except CoordError:
                        is_whole = False
                await trio.sleep(randomness.choice((0.1, 0.3, 0.7, 1.3)) * TTL_S)
                if randomness.random() < 0.1:  # the faults alone cost few sessions
                    run._held.contender.lease_deadline.lose("the work has blocked the event loop")
        if randomness.random() < 0.2:
            await trio.lowlevel.checkpoint()
        if randomness.random() < 0.2 and run.is_lost:
            return
        if not is_whole and not run._held.is_over:
            # Work that returns while it has its lock has succeeded, whatever errors it has caught (docs/workers.md).
            raise RuntimeError("a write has failed")
        is_in_time = trio.current_time() - began_at < LIMIT_S + 1e-6
        self.report.happened["limits passed"] += not is_in_time
        if is_whole and is_in_time:
            self.complete.add((job, run.fence))
            self.report.happened["complete across a restore"] += client._driver.core.cluster_id != period[0]

    def record_late(self, caller: JobCaller) -> Steps[bool]:
        is_recorded = yield from record_late(caller)
        self.report.happened["recorded late" if is_recorded else "not recorded"] += 1
        if is_recorded:
            self.recorded.add(period := _period_of(caller))
            self.check_success(caller.job.name, caller.create_revision)
            if self.last_fence[period] != caller.create_revision:
                self.report.found.append(f"{period} is recorded late, and a later run has begun")
        return is_recorded

    def check_success(self, job: str, fence: int) -> None:
        if (job, fence) not in self.complete:
            self.report.found.append(f"the run {fence} of {job} counts as a success, and was not complete")


def _period_of(caller: JobCaller) -> tuple[int, str, str]:
    assert caller.completion.began is not None
    return caller.completion.began.cluster_id, caller.job.name, caller.job.id


def run(seed: int, show: Callable[[str], None] | None = None, plan: Plan | None = None) -> Report:
    """Run a seed and check it. Raises unexpected errors of nodes and clients."""
    report = Report(plan or Plan.of(seed))
    clock = SimpleNamespace(time=trio.current_time)
    observer = _Observer(report)
    with (
        patch("coord.client.recipes.session.time", clock),
        patch("coord.client.recipes.supervisor.routines.time", clock),
        patch("coord.client.recipes.supervisor.routines.record_late", observer.record_late),
        patch("coord.client.log.LOG.disabled", True),
    ):
        trace = run_traced(seed, partial(_play, observer), DURATION_S_MAX, show)
    report.digest = trace.digest
    report.lines = trace.lines
    return report


async def _play(observer: _Observer, trace: Trace) -> None:
    plan = observer.report.plan
    randomness = random.Random(plan.seed)
    over = trio.Event()
    async with (
        open_cluster(3, seed=plan.seed, trace=trace, founds_newest=False, **plan.options) as cluster,
        trio.open_nursery() as nursery,
    ):
        for index in range(randomness.choice((1, 1, 2, 3))):
            nursery.start_soon(_keep_running, cluster, observer, fork(randomness), f"p{index}", over)
        ends_at = trio.current_time() + plan.seconds
        faults = {name: ALL_FAULTS[name] for name in plan.faults}
        await Nemesis(cluster, fork(randomness), faults, ends_at).run(max(plan.tracks, 1))
        await trio.sleep_until(ends_at)
        await cluster.advance(QUIET_S)
        restored_from = await _restore(cluster, randomness, trace) if plan.seed % 2 else 0
        await cluster.advance(LIMIT_S + QUIET_S)
        async with cluster.client("checker") as client:
            await _check_marks(observer, client, restored_from)
        over.set()


async def _keep_running(
    cluster: Cluster, observer: _Observer, randomness: random.Random, name: str, over: trio.Event
) -> None:
    async def main() -> None:
        with suppress(CoordError):
            async with cluster.client(timeout=randomness.choice((1.0, 4.0))) as client, trio.open_nursery() as nursery:
                supervisor = client.supervisor(ttl=TTL_S)
                for job in JOBS:
                    work = partial(observer.work, client, fork(randomness), job)
                    supervisor.job(job, work, every=PERIOD_S, time_limit=LIMIT_S)
                nursery.start_soon(supervisor.run)
                await over.wait()
                supervisor.stop(0)

    while not over.is_set():
        await cluster.launch(name, main).ended.wait()
        await trio.sleep(0.5)


async def _restore(cluster: Cluster, randomness: random.Random, trace: Trace) -> int:
    """Restore a backup of the last seconds, so that it has runs that still go on. Return a revision between both."""
    backups: list[Backup] = []
    world = World(cluster.processes, History(), fork(randomness), trace, float("inf"))
    with trio.move_on_after(PERIOD_S * randomness.uniform(0.5, 1.5)):
        await back_up(Caller("backup", world, fork(randomness)), cluster, backups)
    await Disaster(cluster, fork(randomness), RestoreMethod.BACKUP, backups[-2:]).strike()
    return 10**9


async def _check_marks(observer: _Observer, client: coord.Client, restored_from: int) -> None:
    for job in JOBS:
        async for kv in client.range(records.prefix_of(job) + b"period/", prefix=True):
            (mark,) = records.decode([kv])
            if mark.status == records.SUCCEEDED:
                observer.check_success(job, mark.fence)
                if mark.fence < restored_from <= kv.mod_revision:
                    observer.report.found.append(f"the run {mark.fence} of {job} is recorded across a restore")


if __name__ == "__main__":
    sys.exit(min(play(None, run, MUST_HAPPEN, COVERAGE_SEEDS), 1))
