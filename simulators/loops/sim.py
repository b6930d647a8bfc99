"""Simulates the client on each of its event loops, while connections, nodes, callers and the clock misbehave.

    python -m simulators.loops.sim --on asyncio --seed 7 --trace

A run fails in these cases:

- an acknowledged write is lost, a write is applied twice, or one that was refused is applied
- a call lasts longer than its timeout, or goes on after it was cancelled
- by their own clocks, two own a lock at once, or fenced writes come in another order than their fences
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

from coord.runtime.current import current_loop
from coord.testing.deterministic import Trace, fork
from simulators.loops.cluster import Cluster
from simulators.loops.faults import FAULTS, strike
from simulators.loops.network import Network
from simulators.loops.programs import QUEUE, TTL_S, Attempt, Book, Fate, Program
from simulators.loops.virtual import RUNS
from simulators.loops.world import World
from simulators.seeds import play

CALM_S: Final = 2.5 * TTL_S
"""How long the effects of faults last."""
QUIET_S: Final = 1.5 * TTL_S
"""How long the programs then run without any."""
ENDS_WITHIN_S: Final = 10.0 * TTL_S
MUST_HAPPEN: Final = (
    *FAULTS,
    *(f"writes {fate.value}" for fate in Fate),
    "cancelled writes that happened",
    "forks of an owner",
    "items taken",
    "leases that ended during a pause",
    "locks owned",
    "sessions lost",
)
SEEDS_TELLING: Final = 20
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
        chance = random.Random(seed)
        programs = chance.randint(1, 3)
        return Plan(
            seed=seed,
            on=on,
            seconds=chance.choice((3.0, 6.0, 12.0)),
            nodes=chance.randint(1, 3),
            programs=programs,
            tasks=chance.choice((1, 1, 2, 5)),
            timeout=chance.choice((1.0, 3.0, 10.0)),
            faults=tuple(name for name in FAULTS if chance.random() < 0.5) or tuple(FAULTS),
            tracks=chance.randint(1, 3),
            clients_max=chance.choice((2, 10_000, 10_000)),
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
        told = ", ".join(f"{name}: {count}" for name, count in sorted(self.happened.items()))
        return f"seed {self.plan.seed} on {self.plan.on}: {verdict}, {told}; trace {self.digest[:12]}"


def run(seed: int, show: Callable[[str], None] | None = None, on: str = "trio", plan: Plan | None = None) -> Report:
    """Run a seed and check it. Raises unexpected errors of clients."""
    report = Report(plan or Plan.of(seed, on))
    trace = Trace(show)
    RUNS[report.plan.on].play(seed, partial(_play, report, trace))
    report.digest, report.lines = trace.digest, trace.lines
    return report


async def _play(report: Report, trace: Trace) -> None:
    plan, loop = report.plan, current_loop()
    chance, virtual = random.Random(plan.seed), RUNS[plan.on]
    async with loop.nursery() as servers:
        cluster = Cluster(loop.now, fork(chance), plan.clients_max)
        network = Network(cluster, servers, fork(chance), tuple(f"n{place + 1}:1" for place in range(plan.nodes)))
        world, book = World(plan.on, virtual, cluster, network, fork(chance), trace), Book()
        servers.start_soon(_expire_leases, cluster)
        tasks_before = virtual.count_tasks()
        with loop.scope() as limit:
            async with loop.nursery() as nursery:
                for place in range(plan.programs):
                    program = Program(world, book, fork(chance), f"p{place}", plan.timeout, plan.tasks)
                    nursery.start_soon(program.live)
                await _trouble(world, plan)
                limit.deadline = loop.now() + ENDS_WITHIN_S
        if limit.cancelled_caught:
            world.complain("the programs do not end")
        await loop.sleep(1.0)
        if (left := virtual.count_tasks() - tasks_before) > 0:
            world.complain(f"{left} tasks are left")
        _judge(world, book)
        report.found, report.happened = world.wrong, world.happened
        servers.cancel_scope.cancel()


async def _trouble(world: World, plan: Plan) -> None:
    """Cause faults, and then let the programs run without any."""
    until = world.loop.now() + plan.seconds
    async with world.loop.nursery() as nursery:
        for _ in range(plan.tracks):
            nursery.start_soon(strike, world, fork(world.chance), plan.faults, until)
    await world.loop.sleep(CALM_S)
    world.is_quiet = True
    world.trace("quiet")
    await world.loop.sleep(QUIET_S)
    world.over.set()


async def _expire_leases(cluster: Cluster) -> None:
    loop = current_loop()
    while True:
        await loop.sleep(0.25)
        cluster.expire(loop.now())


# ---- verdict


def _judge(world: World, book: Book) -> None:
    cluster = world.cluster
    if links := len(cluster.conversations):
        world.complain(f"{links} connections are left")
    if cluster.ends:
        world.complain(f"leases are left: {sorted(cluster.ends)}")
    for key, _ in cluster.pairs():
        if not key.startswith((b"count/", b"effect/", b"%s/" % QUEUE.encode())):
            world.complain(f"{key!r} is left")
    _judge_counts(world, book.attempts)
    _judge_effects(world)
    _judge_watches(world, book)
    _judge_queue(world, book)


def _judge_counts(world: World, attempts: list[Attempt]) -> None:
    """Check that each write was applied at most once, and as its caller was told."""
    applied: dict[tuple[bytes, int], list[int]] = defaultdict(list)
    last: Counter[bytes] = Counter()
    for revision, key, value in world.cluster.events(b"count/"):
        applied[key, int(value)].append(revision)
        if int(value) < last[key]:
            world.complain(f"{key!r} went back from {last[key]} to {int(value)} at revision {revision}")
        last[key] = int(value)
    for attempt in attempts:
        revisions, fate = applied[attempt.key, attempt.number], attempt.fate
        if len(revisions) > 1:
            world.complain(f"{attempt} was applied at the revisions {revisions}")
        if fate is Fate.DONE and revisions != [attempt.revision]:
            world.complain(f"{attempt} was acknowledged, and applied at {revisions}")
        if fate is Fate.REFUSED and revisions:
            world.complain(f"{attempt} was applied at {revisions}")
        world.happened["cancelled writes that happened"] += fate is Fate.CANCELLED and bool(revisions)


def _judge_effects(world: World) -> None:
    """S27: fenced writes are in the order of their fences, whatever their owners believed."""
    fences: Counter[bytes] = Counter()
    for revision, key, value in world.cluster.events(b"effect/"):
        if int(value) < fences[key]:
            world.complain(f"{key!r}: fence {int(value)} after {fences[key]} at revision {revision}")
        fences[key] = int(value)


def _judge_watches(world: World, book: Book) -> None:
    happened = world.cluster.events(b"count/")
    for since, events in book.seen:
        until = events[-1][0] if events else 0
        expected = [event for event in happened if since <= event[0] <= until]
        if events != expected:
            wrong = next((pair for pair in zip(events, expected, strict=False) if pair[0] != pair[1]), "one is shorter")
            world.complain(f"a watch from revision {since} was given {len(events)} of {len(expected)} events: {wrong}")


def _judge_queue(world: World, book: Book) -> None:
    left = Counter(value for _, value in world.cluster.pairs(QUEUE.encode() + b"/"))
    world.happened["items taken"] += book.taken.total()
    for item, count in (book.taken + left).items():
        if count > 1 or item not in book.added:
            world.complain(f"{item!r} was taken {book.taken[item]} times, and is in the queue {left[item]} times")
    lost = [item for item, is_added in book.added.items() if is_added and not book.taken[item] + left[item]]
    if len(lost) > book.doubtful_gets:
        world.complain(f"{lost} are lost, and {book.doubtful_gets} gets are in doubt")


def main(arguments: list[str] | None = None) -> int:
    """See the module's docstring. Return the number of failed seeds."""
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--on", choices=RUNS, action="append")
    chosen, others = parser.parse_known_args(arguments)
    return sum(
        play(others, lambda seed, show, on=on: run(seed, show, on), MUST_HAPPEN, SEEDS_TELLING)  # type: ignore[misc]
        for on in chosen.on or RUNS
    )


if __name__ == "__main__":
    sys.exit(min(main(), 1))
