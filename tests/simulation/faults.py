"""Faults of programs and members of a simulated cluster, each of which is repaired again."""

from __future__ import annotations

import random
from collections.abc import Callable

from coord.testing import Cluster

TTL_S = 6


async def disturb(
    cluster: Cluster, randomness: random.Random, programs: list[str], relaunch: Callable[[str], None]
) -> None:
    """Cause one fault and repair it. `relaunch` starts a program that was killed."""
    what = randomness.choice(["pause", "pause", "kill", "cut", "leader", "member", "away"])
    name = randomness.choice(programs)
    if what == "pause":
        cluster.pause(name)
        await cluster.advance(randomness.choice([1.0, TTL_S - 1.0, 2.5 * TTL_S]))
        cluster.resume(name)
    elif what == "kill":
        await cluster.kill(name)
        relaunch(name)
    elif what == "cut":
        cluster.partition([name], cluster.names)
        await cluster.advance(randomness.choice([1.0, 2.0 * TTL_S]))
        cluster.heal()
    elif what == "leader":
        leader = await cluster.leader()
        await cluster.kill(leader)
        await cluster.advance(randomness.choice([0.5, 3.0]))
        await cluster.start(leader)
    elif what == "member":
        member = randomness.choice(cluster.names)
        cluster.pause(member)
        await cluster.advance(randomness.choice([0.5, 3.0, 8.0]))
        cluster.resume(member)
    else:
        member = randomness.choice(cluster.names)
        rest = [one for one in cluster.names if one != member]
        cluster.partition([member, name], [*rest, *(one for one in programs if one != name)])
        await cluster.advance(randomness.choice([2.0, 2.0 * TTL_S]))
        cluster.heal()
    await cluster.advance(randomness.choice([0.0, 1.0, 4.0]))
