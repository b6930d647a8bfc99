"""Visits every state of the model, breadth first, so that a failure comes with a shortest way to it.

    python -m simulators.disks.search                                all searches
    python -m simulators.disks.search one-disk --fault index-alone   one search, with a fault of release 0.2

docs/internals/disk_rollback.md and auto_rejoin.md explain the protocols. The docstrings of `simulators.disks` and
`simulators.disks.lost` say what is checked.
"""

from __future__ import annotations

import argparse
import gc
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import chain, repeat
from typing import Final

from attrs import evolve, frozen

from simulators.disks.lost.steps import Losses, LossProtocol
from simulators.disks.member import Fault, changed, view
from simulators.disks.pairs import Violation
from simulators.disks.steps import Bounds, Protocol, Step, World, has_quorum

SEARCHES: Final[dict[str, Bounds | Losses]] = {
    "grown-and-two-disks": Bounds(entries=1, rollbacks=(1, 2), at_once=True, grows=True),
    "one-disk": Bounds(entries=2, rollbacks=(1,)),
    "two-disks": Bounds(entries=1, rollbacks=(1, 2), copies_first=True),
    "two-disks-at-once": Bounds(entries=1, rollbacks=(1, 2), at_once=True),
    "one-disk-twice": Bounds(entries=1, rollbacks=(1, 1)),
    "one-disk-and-a-restart": Bounds(entries=1, rollbacks=(1,), copies_first=True, restarts=1),
    "one-disk-and-a-late-hello": Bounds(entries=1, rollbacks=(1,), copies_first=True, late_hellos=1),
    "one-disk-and-a-wiped-one": Bounds(entries=1, rollbacks=(1,), wiped=2),
    "late-hello": Bounds(entries=1, late_hellos=1, restarts=1),
    "grown": Bounds(entries=2, rollbacks=(1,), grows=True),
    "lost-at-founding": Losses(entries=1, places=(0,), is_founded=False, late_answers=1),
    "two-lost-at-founding": Losses(entries=2, places=(0, 1), is_founded=False),
    "lost-disk": Losses(entries=2, places=(0,)),
    "lost-twice": Losses(entries=1, places=(0, 0), late_answers=1),
    "lost-disk-returns": Losses(entries=1, places=(0,), returns=True),
    "all-lost": Losses(entries=1, places=(0, 1, 2), returns=True),
}
"""The longest comes first, so that the processes end together."""
_CALM_STEPS_MAX: Final = 200
_JOBS: Final = 2


@frozen
class Result:
    """How many states were visited. If a promise is broken, `way` has the steps, and `failure` says which."""

    states: int
    failure: str = ""
    way: tuple[str, ...] = ()


def search(bounds: Bounds | Losses, fault: Fault = Fault.NONE) -> Result:
    """Check safety in every state within the bounds, and that the cluster can recover from each."""
    if isinstance(bounds, Losses):
        losses = LossProtocol(bounds, fault)
        return _visit(losses.beginnings(), losses.steps, losses.check, losses.recover)
    protocol = Protocol(bounds, fault)
    return _visit(protocol.beginnings(), protocol.steps, protocol.check, partial(_recover, protocol))


def _visit[State](
    beginnings: Iterable[State],
    steps: Callable[[State], Iterable[tuple[str, State]]],
    check: Callable[[State], None],
    recover: Callable[[State, set[State], list[str]], None],
) -> Result:
    came_from: dict[State, tuple[State, str] | None] = dict.fromkeys(beginnings)
    waiting = deque(came_from)
    recovering = set[State]()
    later = list[str]()
    try:
        while waiting:
            world = waiting.popleft()
            check(world)
            for text, after in steps(world):
                if after not in came_from:
                    came_from[after] = world, text
                    waiting.append(after)
        for world in came_from:
            later.clear()
            recover(world, recovering, later)
    except Violation as violation:
        while (step := came_from[world]) is not None:
            world, text = step
            later.insert(0, text)
        return Result(len(came_from), str(violation), tuple(later))
    return Result(len(came_from))


def _recover(protocol: Protocol, world: World, recovering: set[World], way: list[str]) -> None:
    """S35: let all members run and reach each other. Raises `Violation` unless all end up with one leader's log.

    The steps have one order here. The search has tried the other orders, and this begins at each of their states.
    """
    is_wiped = [not member.disk.log for member in world.members]
    if any(is_wiped) and world.rollbacks:
        # Two of three disks are lost, and one of them for good.
        return
    way.append("from now on, all members reach each other")
    # Bounds and copies have no effect from here on. Without them, many ways soon meet.
    world = World(world.members, world.links, world.acknowledged)
    passed = []
    while world not in recovering:
        passed.append(world)
        protocol.check(world)
        step = _first_change(world, protocol.hellos(world), protocol.timeouts(world), protocol.appends(world))
        step = step or _first_change(world, protocol.publications(world))
        step = step or _first_change(world, protocol.growth(world))
        if step is None and _is_whole(world):
            break
        step = step or _first_change(world, _without_quorum(world))
        if step is None and not any(member.leads for member in world.members):
            step = _first_change(world, protocol.elections(world), protocol.count_again(world))
        if step is None or len(passed) > _CALM_STEPS_MAX:
            raise Violation("all members run and reach each other, but they do not all follow one leader")
        text, world = step
        way.append(text)
    recovering.update(passed)


def _first_change(world: World, *steps: Iterable[Step]) -> Step | None:
    return next(((text, after) for text, after in chain(*steps) if after != world), None)


def _without_quorum(world: World) -> Iterator[Step]:
    for member in world.members:
        if member.leads and not has_quorum(world, member):
            yield f"n{member.id} steps down", world.having(changed(member, leads=False))


def _is_whole(world: World) -> bool:
    members = [member for member in world.members if member.disk.log]
    return any(member.leads for member in members) and all(
        member.disk.log == world.acknowledged and not view(member).rolled_back for member in members
    )


def main(arguments: list[str] | None = None) -> int:
    """Run the searches. Return 1 if one of them fails."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="SEARCH", help=f"some of {', '.join(SEARCHES)}")
    parser.add_argument("--fault", choices=[fault.value for fault in Fault], default=Fault.NONE.value)
    parser.add_argument("--more", type=int, default=0, metavar="N", help="allow N more elections or writes")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.names if name not in SEARCHES]:
        parser.error(f"there is no search {unknown[0]}: choose from {', '.join(SEARCHES)}")
    names = options.names or list(SEARCHES)
    bounds = [evolve(SEARCHES[name], entries=SEARCHES[name].entries + options.more) for name in names]
    has_failed = False
    # A new process for each search frees its caches. States have no cycles, so the collector would only cost time.
    with ProcessPoolExecutor(_JOBS, initializer=gc.disable, max_tasks_per_child=1) as pool:
        for name, result in zip(names, pool.map(search, bounds, repeat(Fault(options.fault))), strict=True):
            print(f"{name}: {result.states} states: {result.failure or 'ok'}")
            print("".join(f"  {text}\n" for text in result.way), end="", flush=True)
            has_failed = has_failed or bool(result.failure)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
