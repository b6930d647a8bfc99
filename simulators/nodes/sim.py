"""Simulates whole nodes: a cluster, its clients, its features and its faults from one seed, and checks the result.

    python -m simulators.nodes.sim --seed 7 --trace
    python -m simulators.nodes.sim --seeds 0:100
    python -m simulators.nodes.sim --seeds 0:100 --mixed      releases and the cluster version change often
    python -m simulators.nodes.sim --seeds 0:100 --rollbacks  several disks are rolled back at once
    python -m simulators.nodes.sim --seeds 0:100 --losses     members lose their disks, and rejoin by themselves
    python -m simulators.nodes.sim --seeds 0:100 --degraded   a partial fault lasts, and progress is checked
    python -m simulators.nodes.sim --seeds 0:100 --successors a cluster meets the one that replaces it
    python -m simulators.nodes.sim --seeds 0:100 --keys       hosts with keys join and are removed, and the CA changes

A run fails if a check finds an error, if the members differ at the end, or if the cluster does not recover. It also
fails if too little happened to check.
"""

from __future__ import annotations

import random
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import trio
from attrs import define, field

from coord.mvcc.auth.store import ROOT, Login
from coord.testing.checks.history import History, Kind, Outcome
from coord.testing.cluster import Cluster, open_cluster
from coord.testing.deterministic import Trace, fork, run_traced
from simulators.checks.linearizability import calls_by_key
from simulators.checks.progress import ProgressChecker
from simulators.model.replay import replay
from simulators.nodes.convergence import check_end, converge, until_converged
from simulators.nodes.coverage import ALL_FEATURES, count_events, must_happen
from simulators.nodes.faults import Nemesis
from simulators.nodes.hosts.keys import KEY_EVENTS, Hosts, require_keys
from simulators.nodes.lasting_faults import LASTING_FAULTS, Degradation
from simulators.nodes.lost_disks import LOSSES
from simulators.nodes.plan import EVERYTHING, FEATURES, Plan
from simulators.nodes.restores import ARCHIVE, Disaster
from simulators.nodes.slices import small_slices, small_thresholds, timed_slices
from simulators.nodes.starts import run_starts
from simulators.nodes.successors import run_successors
from simulators.nodes.upgrades.old_release import COMPARED, OldRelease
from simulators.nodes.upgrades.releases import release_faults
from simulators.nodes.upgrades.versions import NEWER, NEXT, invented_version
from simulators.nodes.verify import Lifetime, check_lifetime, check_monotonic, split
from simulators.nodes.workload import Workload
from simulators.nodes.workloads.clients import World
from simulators.nodes.workloads.copies import CONTENDED_KEYS, full_lease_rows
from simulators.nodes.workloads.imports import check_imports
from simulators.nodes.workloads.past import check_past_reads, check_times
from simulators.nodes.workloads.quotas import small_quotas
from simulators.seeds import Report as AnyReport
from simulators.seeds import Show, play

VACUOUS = "too little happened to check the run"
DURATION_S_MAX = 120.0
"""In virtual time. A longer run hangs."""
COVERAGE_SEEDS = 100
"""In this many seeds, everything must happen at least once."""
DONE_MIN = 20
"""A run with fewer answered calls proves nothing."""
_BEFORE_RESTORE = 0.65
"""This share of a run's time comes before its restore."""


@define
class Report:
    """The result of a run."""

    plan: Plan
    found: list[str] = field(factory=list)
    digest: str = ""
    lines: int = 0
    done: int = 0
    unknown: int = 0
    refused: int = 0
    events: int = 0
    searched: int = 0
    """How many calls the linearizability search has checked."""
    entries: int = 0
    faults: Counter[str] = field(factory=Counter)
    happened: Counter[str] = field(factory=Counter)
    """See `simulators.nodes.coverage`."""

    def __str__(self) -> str:
        faults = " ".join(f"{name}:{count}" for name, count in sorted(self.faults.items())) or "none"
        verdict = "ok" if not self.found else "FAILED"
        return (
            f"seed {self.plan.seed}: {verdict}, {self.plan.size} members, {self.done} calls done, "
            f"{self.refused} refused, {self.unknown} unknown, {self.entries} entries, "
            f"{self.events} watch events, {self.searched} searched; features {' '.join(self.plan.features) or 'none'}; "
            f"faults {faults}; trace {self.digest[:12]}"
        )


def run(seed: int, show: Callable[[str], None] | None = None, plan: Plan | None = None) -> Report:
    """Run a seed and check it. Raises what a node raises."""
    report = Report(plan := plan or Plan.of(seed))
    with ExitStack() as scaled:
        if "quotas" in plan.features:
            scaled.enter_context(small_quotas(random.Random(seed)))
        if "releases" in plan.features:
            scaled.enter_context(invented_version())
        if "copies" in plan.features and seed % 3 == 0:
            scaled.enter_context(full_lease_rows())
        if "slices" in plan.features or plan.slice_s:
            scaled.enter_context(small_slices(random.Random(seed)))
        if plan.slice_s:
            scaled.enter_context(small_thresholds(random.Random(seed)))
            scaled.enter_context(timed_slices(plan.slice_s))
        trace = run_traced(seed, lambda trace: _play(report, trace), DURATION_S_MAX * plan.election_s, show)
    report.digest = trace.digest
    report.lines = trace.lines
    return report


def run_mixed(seed: int, show: Callable[[str], None] | None = None) -> Report:
    """Run a seed with members of several releases."""
    plan = Plan.of(seed)
    # There are few other faults, so that releases change often.
    plan.features = tuple(dict.fromkeys((*plan.features, "releases", "counters")))
    plan.faults = plan.faults[:3]
    if seed % 2:
        plan.version = NEXT
    return run(seed, show, plan)


def run_rollbacks(seed: int, show: Callable[[str], None] | None = None) -> Report:
    """Run a seed with three or five members, several of whose disks are rolled back at once."""
    return run(seed, show, _plan_for("rollback", seed))


def run_losses(seed: int, show: Callable[[str], None] | None = None) -> Report:
    """Run a seed with three or five members that lose their disks, and rejoin by themselves."""
    return run(seed, show, _plan_for("lost disk", seed))


def run_degraded(seed: int, show: Callable[[str], None] | None = None) -> Report:
    """Run a seed that ends with a lasting partial fault, and check progress."""
    return run(seed, show, Plan.degraded(seed))


def run_keys(seed: int, show: Callable[[str], None] | None = None) -> Report:
    """Run a seed in which only registered keys count, with joins, removals and rotations of the CA."""
    return run(seed, show, Plan.keyed(seed))


def _plan_for(fault: str, seed: int) -> Plan:
    plan = Plan.plain(seed)
    # There are few other faults and few clients, so that this one happens often.
    others = [name for name in plan.faults if name != fault]
    plan.faults = (fault, *others[: seed % 3])
    plan.size = (3, 5)[seed % 2]
    plan.workers = 3
    plan.watchers = 1
    plan.tracks = 2
    return plan


async def _play(report: Report, trace: Trace) -> None:
    plan = report.plan
    randomness = random.Random(plan.seed)
    async with open_cluster(plan.size, seed=plan.seed, trace=trace, **options_of(plan)) as cluster:
        if "users" in plan.features:
            cluster.login = Login(ROOT)
        hosts = await require_keys(cluster, fork(randomness), report.found) if plan.has_keys else None
        world = World(cluster.processes, History(), fork(randomness), trace, trio.current_time() + plan.seconds)
        old = OldRelease()
        async with trio.open_nursery() as background:
            workload = Workload(plan, cluster, world, background)
            if "releases" in plan.features:
                background.start_soon(old.collect, cluster)
            if plan.slice_s:
                background.start_soon(_note_applying, cluster, world, plan.election_s / 20)
            async with trio.open_nursery() as nursery:
                workload.start(nursery)
                if hosts is not None:
                    hosts.start(nursery, lambda: world.is_over)
                disaster = await inject_faults(report, workload, randomness, hosts)
            if plan.lasting_fault:
                await _degrade(report, workload, fork(randomness))
            background.cancel_scope.cancel()
        if hosts is not None:
            world.happened += await hosts.finish()
        report.found += await converge(cluster, world)
        if not report.found:
            await world.authorship.collect(cluster)
            # Collecting takes time, in which the leader may have applied an entry of its own, such as a checkpoint.
            await until_converged(cluster)
            _check_run(report, workload, disaster, old)


async def _note_applying(cluster: Cluster, world: World, step_s: float) -> None:
    """A leader counts a lease only once it has applied the grant, and ends none within a large entry."""
    while True:
        began = trio.current_time()
        await trio.sleep(step_s)
        if (leader := cluster.leader_now()) is not None and cluster.node(leader).applier.lag:
            world.applying.append((began, trio.current_time()))


def options_of(plan: Plan) -> dict[str, Any]:
    """Return the options of the cluster that a plan asks for."""
    options: dict[str, Any] = {"founds_newest": False, **plan.options}
    if "restore" in plan.features:
        options["archive"] = ARCHIVE
    if "releases" in plan.features:
        options["release"] = NEWER
    elif plan.features:
        options["founds_newest"] = True
    if LOSSES.keys() & plan.faults:
        options["auto_rejoin"] = True
    return options


async def inject_faults(
    report: Report, workload: Workload, randomness: random.Random, hosts: Hosts | None = None
) -> Disaster | None:
    """Run the faults until the end of the run. A restore comes between two series of them."""
    plan = report.plan
    cluster = workload.cluster
    world = workload.world
    faults = {kind: EVERYTHING[kind] for kind in plan.faults}
    if "releases" in plan.features:
        faults |= release_faults(plan.version)
    if hosts is not None:
        faults |= hosts.faults()
    disaster = None
    if "restore" in plan.features:
        world.ends_at = float("inf")
        restores_at = trio.current_time() + plan.seconds * _BEFORE_RESTORE
        await Nemesis(cluster, fork(randomness), faults, restores_at, report.faults).run(plan.tracks)
        await trio.sleep_until(restores_at)
        disaster = Disaster(cluster, fork(randomness), plan.restore_method, workload.backups)
        world.restored_at = float("inf")
        await disaster.strike()
        world.restored_at = trio.current_time()
        world.ends_at = trio.current_time() + plan.seconds * (1 - _BEFORE_RESTORE)
    await Nemesis(cluster, fork(randomness), faults, world.ends_at, report.faults).run(plan.tracks)
    return disaster


async def _degrade(report: Report, workload: Workload, randomness: random.Random) -> None:
    """Play the lasting fault. The usual clients cost much CPU time, so they run only as it begins and as it ends."""
    plan = report.plan
    world = workload.world
    checker = ProgressChecker(plan.election_s, trio.current_time, report.found, world.happened)
    report.faults[plan.lasting_fault] += 1
    async with trio.open_nursery() as nursery:

        def start_clients() -> None:
            world.ends_at = trio.current_time() + plan.seconds
            workload.start(nursery)

        await Degradation(workload.cluster, randomness, checker, LASTING_FAULTS[plan.lasting_fault]).run(start_clients)


def _lifetimes(cluster: Cluster, history: History, disaster: Disaster | None) -> list[Lifetime]:
    if disaster is None:
        return [Lifetime(cluster.ledger, replay(cluster.ledger), history, {})]
    before, after = split(history, disaster.at)
    initial = disaster.model.now
    return [
        Lifetime(disaster.lost, disaster.played, before, {}, ends_at=disaster.at),
        Lifetime(cluster.ledger, replay(cluster.ledger, disaster.model), after, initial, begins_at=disaster.at),
    ]


def _check_run(report: Report, workload: Workload, disaster: Disaster | None, old: OldRelease) -> None:
    cluster = workload.cluster
    world = workload.world
    history = workload.world.history
    lifetimes = _lifetimes(cluster, history, disaster)
    first = lifetimes[0]
    last = lifetimes[-1]
    if disaster is not None:
        report.found += disaster.found + disaster.check_time()
        world.happened[disaster.restore_method.value] += 1
    report.found += check_end(cluster, last.played)
    report.found += check_times(cluster.node(cluster.names[0]).machine, last.ledger, last.played)
    report.found += check_past_reads(workload.past_reads, [lifetime.played.model for lifetime in lifetimes])
    report.found += world.authorship.check([(one.ledger, one.played) for one in lifetimes], world.happened)
    for lifetime in lifetimes:
        report.found += check_lifetime(lifetime, world)
    report.found += check_monotonic(world, has_restore=disaster is not None)
    is_point_in_time = disaster is not None and disaster.is_point_in_time
    report.found += check_imports(
        workload.attempts, last.played.model.now, last.begins_at, is_point_in_time=is_point_in_time
    )
    if old.stored:
        report.found += old.check(first.ledger, first.played)
    counts = Counter(operation.outcome for operation in history.operations)
    report.done = counts[Outcome.DONE]
    report.refused = counts[Outcome.REFUSED]
    report.unknown = counts[Outcome.UNKNOWN]
    report.entries = sum(len(lifetime.ledger.entries) for lifetime in lifetimes)
    report.events = sum(len(record.received) for record in history.watches)
    others = {"calls done": report.done, "faults": report.faults.total(), COMPARED: old.compared}
    others[ALL_FEATURES] = set(report.plan.features) == set(FEATURES)
    report.happened = count_events(cluster, lifetimes, report.faults) + world.happened + Counter(others)
    report.searched = sum(map(len, calls_by_key(history, [CONTENDED_KEYS]).values()))
    writes = history.count(Kind.WRITE, Outcome.DONE)
    if report.done < DONE_MIN or writes < DONE_MIN // 4 or not report.events or not report.searched:
        report.found.append(f"{VACUOUS}: {report}")
    if report.plan.faults and not report.faults:
        report.found.append(f"{VACUOUS}: no fault was injected")


def main(arguments: list[str] | None = None) -> int:
    """See the module's docstring. Return the number of failed seeds."""
    given = sys.argv[1:] if arguments is None else arguments
    # The narrower modes cannot cover most events.
    modes: dict[str, Callable[[int, Show | None], AnyReport]] = {
        "mixed": run_mixed,
        "rollbacks": run_rollbacks,
        "losses": run_losses,
        "degraded": run_degraded,
        "successors": run_successors,
        "starts": run_starts,
        "keys": run_keys,
    }
    expected = () if any(f"--{mode}" in given for mode in modes) else must_happen()
    return play(arguments, run, KEY_EVENTS if "--keys" in given else expected, COVERAGE_SEEDS, modes)


if __name__ == "__main__":
    sys.exit(min(main(), 1))
