"""Clones of simulated machines. A member's disk is copied while it runs, and started at another address (S1)."""

from __future__ import annotations

import trio
from attrs import evolve

from coord.errors import DataDirError
from coord.testing.cluster import Cluster, TracingLog, leaves
from coord.testing.deterministic import process
from coord.testing.sim.node import SimHost


def clone_machine(cluster: Cluster, name: str) -> SimHost:
    """Return a machine with a copy of a member's disk and flags, like a cloned virtual machine."""
    copy = cluster.members[name].host.image()
    place = f"{name}-copy"
    copy.settings = evolve(copy.settings, location=place, beside=None)
    copy.member_keys = cluster.members[name].host.member_keys
    cluster.network.keys[place] = cluster.network.keys.get(name, b"")
    copy.log = TracingLog(place, cluster.trace, cluster.happened)
    return copy


async def run_clone(cluster: Cluster, copy: SimHost, seconds: float) -> str:
    """Run a clone for a while. Return the text of its refusal, or an empty string if it still ran."""
    place = copy.settings.location
    cluster.trace("start copy", place=place)
    process.set(place)
    refusals: list[str] = []
    try:
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                await nursery.start(copy.run)
                await trio.sleep_forever()
    except* DataDirError as group:
        refusals += [str(error) for error in leaves(group)]
    finally:
        cluster.network.kill(place)
    cluster.trace("copy ended", place=place, refusals=refusals)
    return refusals[0] if refusals else ""
