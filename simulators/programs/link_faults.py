"""Faults of programs and their links to a simulated cluster. They are drawn and ended like those of its members."""

from __future__ import annotations

from typing import Final

import trio

from simulators.nodes.faults import Fault, Nemesis

DURATIONS_S: Final = ((0.05, 0.5), (0.5, 4.0), (5.0, 12.0))
"""How long a program is cut off: as long as a call, or longer than the TTL of a lease."""


def _program(nemesis: Nemesis) -> str | None:
    """Return a running program without another fault, or None."""
    programs = nemesis.cluster.programs.by_name
    free = [name for name, one in programs.items() if not one.ended.is_set() and name not in nemesis.busy]
    return nemesis.randomness.choice(free) if free else None


async def _drop_answers(nemesis: Nemesis) -> None:
    """Deliver requests, but no answers. Then mostly break the link, so that the answers are lost."""
    cluster = nemesis.cluster
    randomness = nemesis.randomness
    program = _program(nemesis)
    member = randomness.choice(cluster.names)
    if program is None:
        return
    cluster.cut(member, program)
    await nemesis.wait(0.05, 3.0)
    if randomness.random() < 0.7:
        cluster.reset(member, program)
    cluster.network.heal(member, program)


async def _drop_all_answers(nemesis: Nemesis) -> None:
    """The same for all members and all programs."""
    cluster = nemesis.cluster
    pairs = [(member, program) for member in cluster.names for program in cluster.programs.by_name]
    for member, program in pairs:
        cluster.cut(member, program)
    await nemesis.wait(0.05, 1.5)
    for member, program in pairs:
        cluster.reset(member, program)
        cluster.network.heal(member, program)


async def _drop_requests(nemesis: Nemesis) -> None:
    cluster = nemesis.cluster
    randomness = nemesis.randomness
    program = _program(nemesis)
    member = randomness.choice(cluster.names)
    if program is None:
        return
    cluster.cut(program, member)
    await nemesis.wait(0.05, 3.0)
    if randomness.random() < 0.3:
        cluster.reset(member, program)
    cluster.network.heal(program, member)


async def _reset_links(nemesis: Nemesis) -> None:
    program = _program(nemesis)
    if program is not None:
        nemesis.cluster.reset(program, nemesis.randomness.choice(nemesis.cluster.names))
    await trio.lowlevel.checkpoint()


async def _delay(nemesis: Nemesis) -> None:
    """Delay one link, so that messages on another overtake it."""
    cluster = nemesis.cluster
    randomness = nemesis.randomness
    program = _program(nemesis)
    member = randomness.choice(cluster.names)
    if program is None:
        return
    pair = randomness.choice(((program, member), (member, program)))
    cluster.slow(*pair, randomness.choice((0.1, 0.4, 1.5)))
    await nemesis.wait(0.3, 4.0)
    cluster.slow(*pair, 0.0)


async def _pause_program(nemesis: Nemesis) -> None:
    """Sometimes longer than the TTL of a lease."""
    name = _program(nemesis)
    if name is None:
        return
    cluster = nemesis.cluster

    async def body() -> None:
        cluster.pause(name)
        await nemesis.wait(*nemesis.randomness.choice(DURATIONS_S))
        cluster.resume(name)

    await nemesis.while_busy(name, body)


async def _kill_program(nemesis: Nemesis) -> None:
    name = _program(nemesis)
    if name is not None:
        await nemesis.cluster.kill(name)


async def _cut_off(nemesis: Nemesis) -> None:
    """Cut a program off from all members, sometimes for longer than the TTL of a lease."""
    name = _program(nemesis)
    if name is None:
        return
    cluster = nemesis.cluster
    for member in cluster.names:
        cluster.cut(name, member)
        cluster.cut(member, name)
    await nemesis.wait(*nemesis.randomness.choice(DURATIONS_S))
    cluster.network.heal(name, None)
    cluster.network.heal(None, name)


LINK_FAULTS: Final[dict[str, Fault]] = {
    "drop answers": _drop_answers,
    "drop all answers": _drop_all_answers,
    "drop requests": _drop_requests,
    "reset links": _reset_links,
    "delay": _delay,
    "pause program": _pause_program,
    "kill program": _kill_program,
    "cut off": _cut_off,
}
