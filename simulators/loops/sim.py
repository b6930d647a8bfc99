"""Simulates the client on each of its event loops, while connections, nodes, callers and the clock misbehave.

    python -m simulators.loops.sim --on asyncio --seed 7 --trace

A run fails in these cases:

- an acknowledged write is lost, a write is applied twice, or one that was refused is applied
- a call lasts longer than its timeout, or goes on after it was cancelled
- by their own clocks, two own a lock at once, or fenced writes come in another order than their fences
- a call of a lock breaks one of the promises in `checks/lock_uses.py`
- a watch has a gap, or an event twice
- an item of a queue is lost or taken twice
- a call fails, or a session is lost, though there was no fault for a while
- a forked child writes as its parent, or believes that it owns a lock
- a key, a lease, a watch, a connection or a task is left at the end
"""

from __future__ import annotations

import argparse
import random
import sys
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import partial
from typing import Final

from attrs import define, field

from coord.loops.current import current_loop
from coord.protocol.markers import MARKER
from coord.testing.deterministic import Trace, fork
from coord.types import LeaseId
from simulators.checks.lock_uses import LockUses
from simulators.loops.cluster import Cluster
from simulators.loops.faults import FAULTS, strike
from simulators.loops.network import Network
from simulators.loops.programs import QUEUE, TTL_S, Attempt, CallLog, Outcome, Program
from simulators.loops.virtual import RUNS
from simulators.loops.world import World
from simulators.programs.lock_callers import CALLS, call_locks
from simulators.seeds import play

CALM_S: Final = 2.5 * TTL_S
"""How long the effects of faults last."""
QUIET_S: Final = 1.5 * TTL_S
"""How long the programs then run without any."""
ENDS_WITHIN_S: Final = 10.0 * TTL_S
MUST_HAPPEN: Final = (
    *FAULTS,
    *CALLS,
    "blocks that outlasted their lease",
    *(f"writes {outcome.value}" for outcome in Outcome),
    "cancelled writes that happened",
    "forks of an owner",
    "items taken",
    "leases that ended during a pause",
    "locks owned",
    "sessions lost",
    "tries that all endpoints refused",
)
COVERAGE_SEEDS: Final = 20
"""In this many seeds, everything must happen at least once."""


@define
class Plan:
    """The choices of a seed."""

    seed: int
    on: str
    seconds: float
    nodes: int
    programs: int
    tasks: int
    timeout: float
    faults: tuple[str, ...]
    tracks: int
    clients_max: int
    """If it is small, the cluster forgets clients."""

    @staticmethod
    def of(seed: int, on: str) -> Plan:
        """Draw a plan. Each seed has another subset of the faults."""
        randomness = random.Random(seed)
        programs = randomness.randint(1, 3)
        return Plan(
            seed=seed,
            on=on,
            seconds=randomness.choice((3.0, 6.0, 12.0)),
            nodes=randomness.randint(1, 3),
            programs=programs,
            tasks=randomness.choice((1, 1, 2, 5)),
            timeout=randomness.choice((1.0, 3.0, 10.0)),
            faults=tuple(name for name in FAULTS if randomness.random() < 0.5) or tuple(FAULTS),
            tracks=randomness.randint(1, 3),
            clients_max=randomness.choice((2, 10_000, 10_000)),
        )


@define
class Report:
    """The result of a run."""

    plan: Plan
    found: list[str] = field(factory=list)
    digest: str = ""
    lines: int = 0
    happened: Counter[str] = field(factory=Counter)

    def __str__(self) -> str:
        verdict = "ok" if not self.found else "FAILED"
        counts = ", ".join(f"{name}: {count}" for name, count in sorted(self.happened.items()))
        return f"seed {self.plan.seed} on {self.plan.on}: {verdict}, {counts}; trace {self.digest[:12]}"


def run(seed: int, show: Callable[[str], None] | None = None, on: str = "trio", plan: Plan | None = None) -> Report:
    """Run a seed and check it. Raises unexpected errors of clients."""
    report = Report(plan or Plan.of(seed, on))
    trace = Trace(show)
    RUNS[report.plan.on].play(seed, partial(_play, report, trace))
    report.digest = trace.digest
    report.lines = trace.lines
    return report


async def _play(report: Report, trace: Trace) -> None:
    plan = report.plan
    loop = current_loop()
    randomness = random.Random(plan.seed)
    virtual = RUNS[plan.on]
    async with loop.nursery() as servers:
        cluster = Cluster(loop.now, fork(randomness), plan.clients_max)
        network = Network(cluster, servers, fork(randomness), tuple(f"n{index + 1}:1" for index in range(plan.nodes)))
        world = World(plan.on, virtual, cluster, network, fork(randomness), trace)
        call_log = CallLog()
        servers.start_soon(_expire, cluster)
        uses = LockUses(
            world,
            has_key=lambda lease, key: key in cluster.machine.lease_keys(LeaseId(lease)),
            all_refuse=lambda: network.down.issuperset(network.names),
            forgets_clients=plan.clients_max == 2,
            revoked=world.revoked,
        )
        # This cluster cannot list its locks.
        caller = partial(call_locks, uses, ttl_s=TTL_S, asks_for_holders=False)
        tasks_before = virtual.count_tasks()
        with loop.scope() as limit:
            async with loop.nursery() as nursery:
                for index in range(plan.programs):
                    program = Program(world, call_log, fork(randomness), f"p{index}", plan.timeout, plan.tasks)
                    nursery.start_soon(program.run)
                    nursery.start_soon(caller, fork(randomness), program.name, program.connect)
                await _inject_faults(world, plan)
                limit.deadline = loop.now() + ENDS_WITHIN_S
        if limit.cancelled_caught:
            world.report_violation("the programs do not end")
        await loop.sleep(1.0)
        if (left := virtual.count_tasks() - tasks_before) > 0:
            world.report_violation(f"{left} tasks are left")
        _check(world, call_log)
        report.found = world.violations
        report.happened = world.happened
        servers.cancel_scope.cancel()


async def _inject_faults(world: World, plan: Plan) -> None:
    """Cause faults, and then let the programs run without any."""
    until = world.loop.now() + plan.seconds
    async with world.loop.nursery() as nursery:
        for _ in range(plan.tracks):
            nursery.start_soon(strike, world, fork(world.randomness), plan.faults, until)
    await world.loop.sleep(CALM_S)
    world.is_quiet = True
    world.trace("quiet")
    await world.loop.sleep(QUIET_S)
    world.over.set()


async def _expire(cluster: Cluster) -> None:
    loop = current_loop()
    while True:
        await loop.sleep(0.25)
        cluster.expire(loop.now())
        cluster.deal()


# ---- verdict


def _check(world: World, call_log: CallLog) -> None:
    cluster = world.cluster
    if links := len(cluster.connections):
        world.report_violation(f"{links} connections are left")
    if cluster.lease_ends:
        world.report_violation(f"leases are left: {sorted(cluster.lease_ends)}")
    for key, _ in cluster.pairs():
        if MARKER not in key and not key.startswith((b"count/", b"effect/", b"%s/" % QUEUE.encode())):
            world.report_violation(f"{key!r} is left")
    _check_counts(world, call_log.attempts)
    _check_effects(world)
    _check_watches(world, call_log)
    _check_queue(world, call_log)


def _check_counts(world: World, attempts: list[Attempt]) -> None:
    """Check that each write was applied at most once, and as its answer said."""
    applied: dict[tuple[bytes, int], list[int]] = defaultdict(list)
    last: Counter[bytes] = Counter()
    settling = {(attempt.key, attempt.number) for attempt in attempts if attempt.settles}
    for revision, key, value in world.cluster.events(b"count/"):
        applied[key, int(value)].append(revision)
        if int(value) < last[key]:
            world.report_violation(f"{key!r} went back from {last[key]} to {int(value)} at revision {revision}")
        if (key, int(value)) in settling:
            last[key] = int(value)
    for attempt in attempts:
        revisions = applied[attempt.key, attempt.number]
        outcome = attempt.outcome
        if len(revisions) > 1:
            world.report_violation(f"{attempt} was applied at the revisions {revisions}")
        if outcome is Outcome.DONE and revisions != [attempt.revision]:
            world.report_violation(f"{attempt} was acknowledged, and applied at {revisions}")
        if outcome is Outcome.REFUSED and revisions:
            world.report_violation(f"{attempt} was applied at {revisions}")
        world.happened["cancelled writes that happened"] += outcome is Outcome.CANCELLED and bool(revisions)


def _check_effects(world: World) -> None:
    """S27: fenced writes are in the order of their fences, whatever their owners believed."""
    fences: Counter[bytes] = Counter()
    for revision, key, value in world.cluster.events(b"effect/"):
        if int(value) < fences[key]:
            world.report_violation(f"{key!r}: fence {int(value)} after {fences[key]} at revision {revision}")
        fences[key] = int(value)


def _check_watches(world: World, call_log: CallLog) -> None:
    happened = world.cluster.events(b"count/")
    for since, events in call_log.seen:
        until = events[-1][0] if events else 0
        expected = [event for event in happened if since <= event[0] <= until]
        if events != expected:
            wrong = next((pair for pair in zip(events, expected, strict=False) if pair[0] != pair[1]), "one is shorter")
            world.report_violation(
                f"a watch from revision {since} was given {len(events)} of {len(expected)} events: {wrong}"
            )


def _check_queue(world: World, call_log: CallLog) -> None:
    left = Counter(value for _, value in world.cluster.pairs(QUEUE.encode() + b"/"))
    world.happened["items taken"] += call_log.taken.total()
    for item, count in (call_log.taken + left).items():
        if count > 1 or item not in call_log.added:
            world.report_violation(
                f"{item!r} was taken {call_log.taken[item]} times, and is in the queue {left[item]} times"
            )
    lost = [item for item, is_added in call_log.added.items() if is_added and not call_log.taken[item] + left[item]]
    if len(lost) > call_log.gets_in_doubt:
        world.report_violation(f"{lost} are lost, and {call_log.gets_in_doubt} gets are in doubt")


def main(arguments: list[str] | None = None) -> int:
    """See the module's docstring. Return the number of failed seeds."""
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--on", choices=RUNS, action="append")
    chosen, others = parser.parse_known_args(arguments)
    return sum(
        play(others, lambda seed, show, on=on: run(seed, show, on), MUST_HAPPEN, COVERAGE_SEEDS)  # type: ignore[misc]
        for on in chosen.on or RUNS
    )


if __name__ == "__main__":
    sys.exit(min(main(), 1))
