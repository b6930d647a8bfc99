"""Imports into a simulated cluster under all its faults. Each must leave all its keys, or none.

    python -m simulators.nodes.imports --seed 7 --trace
    python -m simulators.nodes.imports --seeds 0:100

The model of `simulators.nodes.sim` knows no imports. So these runs have checks of their own.
"""

from __future__ import annotations

import random
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from enum import StrEnum

import trio
from attrs import define, field

from coord.codec import decode_trusted
from coord.protocol.ops import Op
from coord.testing.cluster import Cluster, open_cluster
from coord.testing.deterministic import Trace, fork, run_traced
from coord.testing.history import History, Outcome
from coord.types import KeyValue
from simulators.nodes.clients import Caller, World, compact, work
from simulators.nodes.end import BACK_WITHIN_S, converge, differences
from simulators.nodes.faults import Nemesis
from simulators.nodes.sim import EVERYTHING, LASTS_S_MAX, SEEDS_TELLING, Plan
from simulators.seeds import play

_IMPORTERS = 2
_SECONDS = 5.0
_PARTS_MAX = 30
_TTL_S = 3


class End(StrEnum):
    """What a client knows of its import."""

    GIVEN_UP = "imports given up"
    REFUSED = "commits refused"
    UNKNOWN = "commits without an answer"
    COMMITTED = "commits done"


_ENDS = {Outcome.DONE: End.COMMITTED, Outcome.REFUSED: End.REFUSED, Outcome.UNKNOWN: End.UNKNOWN}


@define
class Tried:
    """One import, with a key in each part."""

    keys: list[bytes]
    end: End = End.GIVEN_UP


@define
class Report:
    """The result of a run."""

    plan: Plan
    found: list[str] = field(factory=list)
    happened: Counter[str] = field(factory=Counter)

    def __str__(self) -> str:
        told = ", ".join(f"{count} {what}" for what, count in sorted(self.happened.items()))
        return f"seed {self.plan.seed}: {'FAILED' if self.found else 'ok'}, {self.plan.size} members, {told}"


def run(seed: int, show: Callable[[str], None] | None = None) -> Report:
    """Run a seed and check it. Raises what a node raises."""
    report = Report(Plan.of(seed))
    run_traced(seed, lambda trace: _play(report, trace), LASTS_S_MAX, show)
    return report


async def _play(report: Report, trace: Trace) -> None:
    plan, tries = report.plan, list[Tried]()
    chance = random.Random(plan.seed)
    async with open_cluster(plan.size, seed=plan.seed, trace=trace, founds_newest=True, **plan.options) as cluster:
        ends_at = trio.current_time() + _SECONDS
        world = World(cluster.processes, History(), fork(chance), trace, ends_at)
        nemesis = Nemesis(cluster, fork(chance), {kind: EVERYTHING[kind] for kind in plan.faults}, ends_at)
        async with trio.open_nursery() as nursery:
            for number in range(_IMPORTERS):
                nursery.start_soon(_import_often, Caller(f"import{number}", world, fork(chance)), tries)
            for body in (work, compact):
                nursery.start_soon(body, Caller(body.__name__, world, fork(chance)))
            nursery.start_soon(nemesis.run, plan.tracks)
        report.found = await converge(cluster, world) or await _drain(cluster) or await converge(cluster, world)
        report.found = report.found or [*differences(cluster), *_check(cluster, tries)]
        report.happened = Counter(tried.end.value for tried in tries)


async def _import_often(caller: Caller, tries: list[Tried]) -> None:
    while not caller.world.is_over:
        name = b"i/" + caller.tag()
        tried = Tried([b"%s/%d" % (name, number) for number in range(caller.chance.randint(2, _PARTS_MAX))])
        tries.append(tried)
        await _import(caller, tried)
        await trio.sleep(caller.chance.uniform(0.01, 0.1))


async def _import(caller: Caller, tried: Tried) -> None:
    """Store the parts in any order, and commit them. Some clients die before that."""
    chance = caller.chance
    lease, count = chance.randrange(1, 2**63), len(tried.keys)
    if not (await caller.write(Op.LEASE_GRANT, [_TTL_S, lease], is_numbered=True)).is_done:
        return
    for number in chance.sample(range(count), count):
        part = [lease, number, [[tried.keys[number], b"v", 0]], []]
        if not (await caller.write(Op.IMPORT_PART, part, is_numbered=True)).is_done or chance.random() < 0.02:
            return
    if chance.random() < 0.1:
        # Then the commit races with the end of the lease.
        await trio.sleep(chance.uniform(0.8, 1.2) * _TTL_S)
    commit = await caller.write(Op.IMPORT_COMMIT, [lease, count], is_numbered=chance.random() < 0.5)
    tried.end = _ENDS[commit.outcome]
    if chance.random() < 0.3:
        # A command that takes over does so, while the parts are applied.
        await caller.write(Op.LEASE_REVOKE, [lease], is_numbered=True)


async def _drain(cluster: Cluster) -> list[str]:
    """Wait until each import is applied, or has ended with its lease."""
    with trio.move_on_after(BACK_WITHIN_S):
        machines = [cluster.node(name).machine for name in cluster.names]
        while any(not one.imports.is_empty or any(one.leases()) for one in machines):  # noqa: ASYNC110  # virtual time
            await trio.sleep(0.1)
        return []
    return [f"parts of imports or their leases are left after {BACK_WITHIN_S:g} s"]


def _check(cluster: Cluster, tries: list[Tried]) -> Iterator[str]:
    machine = cluster.node(cluster.names[0]).machine
    for tried in tries:
        count = len(tried.keys)
        versions = [KeyValue(*decode_trusted(pair)).version for key in tried.keys if (pair := machine.get(key))]
        allowed = {End.COMMITTED: (count,), End.UNKNOWN: (0, count)}.get(tried.end, (0,))
        if len(versions) not in allowed:
            yield f"the import of {tried.keys[0]!r} has left {len(versions)} of {count} keys ({tried.end})"
        if any(version > 1 for version in versions):
            yield f"a part of the import of {tried.keys[0]!r} was applied twice"


def main(arguments: list[str] | None = None) -> int:
    """See the module's docstring. Return the number of failed seeds."""
    return play(arguments, run, list(End), SEEDS_TELLING)


if __name__ == "__main__":
    sys.exit(min(main(), 1))
