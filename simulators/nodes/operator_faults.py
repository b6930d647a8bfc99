"""An operator's work as faults: membership changes, restarts and leadership transfers.

These changes are drawn like faults, and happen during them. There is one membership change at a time, made by
`simulators.nodes.operator`. A disk is lost only when every other member has joined (S1).
"""

from __future__ import annotations

from typing import Final

import trio

from coord.errors import DataDirError
from coord.testing.cluster import State
from coord.testing.deterministic import fork
from simulators.nodes.faults import Fault, Nemesis
from simulators.nodes.operator import Operator

GROWN_MAX: Final = 2
"""How many members may be added to the initial ones."""
VOTERS_MIN: Final = 3
"""The smallest number of voters."""


async def _grow(nemesis: Nemesis) -> None:
    """Add a voter, or a learner that is promoted or removed later."""
    cluster = nemesis.cluster
    randomness = nemesis.randomness
    if len(cluster.names) >= nemesis.size + GROWN_MAX or not nemesis.begin_change():
        return
    operator = operator_of(nemesis)
    name = cluster.new_name()
    is_learner = randomness.random() < 0.4

    async def body() -> None:
        if await operator.add(name, is_learner=is_learner) and is_learner:
            await nemesis.wait(0.0, 1.0)
            if randomness.random() < 0.6:
                await operator.promote(name)
            else:
                await operator.remove(name)

    await nemesis.while_busy(name, body)
    nemesis.is_changing = False


async def _shrink(nemesis: Nemesis) -> None:
    """Remove a member, the leader more often than others."""
    cluster = nemesis.cluster
    name = nemesis.victim()
    if name is None or len(cluster.names) <= VOTERS_MIN or not have_all_joined(nemesis) or not nemesis.begin_change():
        return

    async def body() -> None:
        await operator_of(nemesis).remove(name)

    await nemesis.while_busy(name, body)
    nemesis.is_changing = False


async def _replace(nemesis: Nemesis) -> None:
    """A member loses its disk. It is removed and added again, and sometimes started with an empty disk before."""
    cluster = nemesis.cluster
    randomness = nemesis.randomness
    name = nemesis.victim()
    if name is None or not have_all_joined(nemesis) or not nemesis.begin_change():
        return
    operator = operator_of(nemesis)

    async def body() -> None:
        await cluster.wipe(name)
        await nemesis.wait(0.0, 1.0)
        if randomness.random() < 0.5:
            await _start_empty(nemesis, name)
            await nemesis.wait(0.0, 2.0)
        await cluster.kill(name)
        # Its process is gone for good, so this must not give up.
        await operator.remove(name, must=True)
        await operator.add(name, must=True)

    await nemesis.while_busy(name, body)
    nemesis.is_changing = False


async def _start_empty(nemesis: Nemesis, name: str) -> None:
    """Start a member with an empty disk, as if nothing had happened. The others must refuse it (S1)."""
    with trio.move_on_after(2.0):
        try:
            await nemesis.cluster.start(name)
        except DataDirError as error:
            nemesis.cluster.trace("refused start", member=name, error=str(error))


async def _move(nemesis: Nemesis) -> None:
    cluster = nemesis.cluster
    randomness = nemesis.randomness
    await operator_of(nemesis).move(randomness.choice((None, *cluster.names)))


async def _stop(nemesis: Nemesis) -> None:
    name = nemesis.victim()
    if name is None:
        return

    async def body() -> None:
        await nemesis.cluster.stop(name)
        await nemesis.wait(0.0, 1.0)
        await nemesis.cluster.start(name)

    await nemesis.while_busy(name, body)


async def _roll(nemesis: Nemesis) -> None:
    """Restart one member after the other, as in an upgrade."""
    cluster = nemesis.cluster
    for name in list(cluster.names):
        if name not in nemesis.busy and name in cluster.in_state(State.UP):

            async def body(name: str = name) -> None:
                await cluster.stop(name)
                await cluster.start(name)

            await nemesis.while_busy(name, body)
            await nemesis.wait(0.0, 0.5)


async def _silence(nemesis: Nemesis) -> None:
    """Cut the links between clients and some members. The members still hear each other."""
    cluster = nemesis.cluster
    randomness = nemesis.randomness
    names = randomness.sample(cluster.names, randomness.randint(1, max(len(cluster.names) - 1, 1)))
    for name in names:
        cluster.silence(name)
    await nemesis.wait(0.3, 5.0)
    for name in names:
        cluster.unsilence(name)


def operator_of(nemesis: Nemesis) -> Operator:
    """Return an operator that gives up when the faults end."""
    return Operator(nemesis.cluster, fork(nemesis.randomness), lambda: trio.current_time() >= nemesis.ends_at)


def have_all_joined(nemesis: Nemesis) -> bool:
    """Return True if all members know every member's incarnation.

    Before that, the loss of a disk may need more help.
    """
    cluster = nemesis.cluster
    nodes = [member.node for member in cluster.members.values() if member.node is not None]
    known = [member.incarnation for node in nodes for member in node.machine.members.values()]
    return len(known) == len(nodes) * len(cluster.names) and all(known)


CHANGES: dict[str, Fault] = {
    "grow": _grow,
    "shrink": _shrink,
    "replace": _replace,
    "move": _move,
    "stop": _stop,
    "roll": _roll,
    "silence": _silence,
}
