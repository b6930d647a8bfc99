"""Faults under which a member half works: it only hears, it is only heard, or it hardly gets a processor."""

from __future__ import annotations

from functools import partial

import trio

from simulators.nodes.faults import Fault, Nemesis


async def _cut_one_way(nemesis: Nemesis, *, is_heard: bool) -> None:
    """Cut one direction between a member and all others."""
    cluster = nemesis.cluster
    name = nemesis.victim() or nemesis.chance.choice(cluster.names)
    for other in cluster.names:
        if other != name:
            cluster.cut(*((other, name) if is_heard else (name, other)))
    await nemesis.last(0.3, 5.0)
    cluster.heal()


async def _starve(nemesis: Nemesis) -> None:
    """Let a member run only for moments, as on a host whose processors are all taken."""
    name = nemesis.victim()
    if name is None:
        return
    cluster, chance = nemesis.cluster, nemesis.chance

    async def body() -> None:
        ends_at = min(trio.current_time() + chance.uniform(1.0, 6.0), nemesis.ends_at)
        stall_s = chance.choice((0.2, 0.5, 1.2))
        while trio.current_time() < ends_at:
            cluster.pause(name)
            await nemesis.last(0.12, stall_s)
            cluster.resume(name)
            await trio.sleep(chance.uniform(0.001, 0.03))

    await nemesis.while_touching(name, body)


PARTIAL_FAULTS: dict[str, Fault] = {
    "unheard": partial(_cut_one_way, is_heard=False),
    "deaf": partial(_cut_one_way, is_heard=True),
    "starve": _starve,
}
