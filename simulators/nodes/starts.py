"""The races that the start of a member must prevent. `coord.node.core.states` tells them.

    python -m simulators.nodes.sim --seeds 0:70 --starts

The checks judge by what clients get. In some runs, each probe takes as long as at a round trip of 250 ms.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from itertools import product
from pathlib import Path
from typing import Final

import trio
from attrs import evolve

from coord.errors import DataDirError
from coord.testing.deterministic import Trace, run_traced
from coord.testing.sim.node import SimClient, SimHost
from simulators.nodes.site import Report, Site

PROBE_S: Final = 5 * 0.25
"""A simulated dial has no handshakes, so the hello takes the time of all five round trips."""
_WATCH_S: Final = 5.0
"""A member that no guard holds back takes clients within this time."""
_DURATION_S_MAX: Final = 120.0


async def most_disks_are_lost(site: Site) -> None:
    """Two of three members start empty, with the flags of their first day."""
    first, *others = await site.found(3)
    await site.kill(*others)
    hosts = [site.machines[name].host for name in others]
    for host in hosts:
        host.wipe()
    _draw_distance(site, [first], others)
    await _expect_no_clients(site, hosts, "an empty member beside its cluster")


async def most_disks_are_lost_in_an_outage(site: Site) -> None:
    """The same with `--auto-rejoin`, while the member that has the data is down."""
    first, *others = await site.found(3)
    await site.kill(first, *others)
    hosts = [site.machines[name].host for name in others]
    for host in hosts:
        host.wipe()
        host.settings.auto_rejoin = True
    await _expect_no_clients(site, hosts, "an empty member that has not heard all others")


async def all_disks_are_lost_beside_backups(site: Site) -> None:
    """Only the backups tell of the cluster. With `--auto-rejoin`, those of one member are enough."""
    names = await site.found(site.randomness.choice((1, 3)))
    await site.kill(*names)
    hosts = [site.machines[name].host for name in names]
    for auto_rejoin in (True, False):
        for host in hosts:
            host.wipe()
            host.settings.auto_rejoin = auto_rejoin
        for host in hosts[: 1 if auto_rejoin else None]:
            host.backup = Path("/backups/daily.snapshot")
        await _expect_no_clients(site, hosts, "an empty member beside the backups of its cluster")


async def single_voter_is_cloned(site: Site) -> None:
    """A copy of the machine boots elsewhere. Another gets the flags of another member, while the first is down."""
    (name,) = await site.found(1)
    clone = site.machines[name].host.image()
    clone.settings = evolve(clone.settings, location="clone")
    _draw_distance(site, [name], ["clone"])
    await _expect_no_clients(site, [clone], "a clone")
    await site.kill(name)
    other = site.machines[name].host.image()
    other.settings = evolve(other.settings, name="other", names=("other",), location="other")
    await _expect_no_clients(site, [other], "a node on the data of another member")


async def power_fails_after_a_write(site: Site) -> None:
    """The log has a write that the store lacks."""
    (name,) = await site.found(1)
    client = SimClient(site.node(name))
    await client.put(b"key", b"value")
    await site.kill(name)
    node = await site.nursery.start(site.machines[name].host.run)
    if node.revision < client.acknowledged[-1]:
        site.report.found.append("a member takes clients, and lacks a write that it has acknowledged")


async def empty_members_start_first(site: Site) -> None:
    """They found a cluster before the recovered member starts. Then the operator empties them again."""
    first, *others = await site.found(3)
    await site.kill(first, *others)
    site.recover(first)
    for name in others:
        site.machines[name].host.wipe()
    site.start(*others)
    await site.serving(*others)
    _draw_distance(site, [first], others)
    for _ in range(2):
        await _expect_no_clients(site, [site.machines[first].host], "a recovered member beside another cluster")
    _slow(site, [first], others, 0.0)
    await site.kill(*others)
    site.start(first)
    await site.serving(first)
    await site.rejoin(others[0])


async def old_pair_boots(site: Site) -> None:
    """Two old members elect a leader before their successor has answered. Later they restart without it."""
    first, *others = await site.found(3)
    await site.kill(first, *others)
    site.recover(first)
    site.start(first)
    new = await site.serving(first)
    _slow(site, [first], others, 1.9)
    site.start(*others)
    await site.expect([new], "the old members have returned", since=trio.current_time())
    await site.kill(first, *others)
    await _expect_no_clients(site, [site.machines[name].host for name in others], "a member of a stopped cluster")


async def old_pair_boots_behind_a_cut(site: Site) -> None:
    """The answers at their start tell them nothing, so they must ask again."""
    first, *others = await site.found(3)
    await site.kill(first, *others)
    site.recover(first)
    site.cut([first], others)
    site.start(first, *others)
    new = await site.serving(first, *others)
    site.heal([first], others)
    await site.expect([new], "the cut has healed")


def _draw_distance(site: Site, some: Collection[str], others: Collection[str]) -> None:
    _slow(site, some, others, PROBE_S if site.report.seed % 2 else site.randomness.uniform(0.0, PROBE_S))


def _slow(site: Site, some: Collection[str], others: Collection[str], round_trip_s: float) -> None:
    for one, other in product(some, others):
        site.network.slow(one, other, round_trip_s / 2)
        site.network.slow(other, one, round_trip_s / 2)


async def _expect_no_clients(site: Site, hosts: Sequence[SimHost], who: str) -> None:
    """Run machines for a while. Each must wait, or end with a refusal."""

    async def run(host: SimHost) -> None:
        try:
            async with trio.open_nursery() as process:
                await process.start(host.run)
                site.report.found.append(f"{who} takes clients")
        except* DataDirError:
            site.trace("refused", member=host.settings.location)
        finally:
            site.network.kill(host.settings.location)
            host.restart()

    with trio.move_on_after(_WATCH_S):
        async with trio.open_nursery() as nursery:
            for host in hosts:
                nursery.start_soon(run, host)


STORIES: Final[Sequence[Callable[[Site], Awaitable[None]]]] = (
    most_disks_are_lost,
    most_disks_are_lost_in_an_outage,
    all_disks_are_lost_beside_backups,
    single_voter_is_cloned,
    power_fails_after_a_write,
    empty_members_start_first,
    old_pair_boots,
    old_pair_boots_behind_a_cut,
)


def run_starts(seed: int, show: Callable[[str], None] | None = None, story: str = "") -> Report:
    """Run a seed. Unless a story is named, the seeds take them in turn. Raises what a node raises."""
    play = next(one for one in STORIES if one.__name__ == story) if story else STORIES[seed % len(STORIES)]
    report = Report(seed, play.__name__.replace("_", " "))

    async def main(trace: Trace) -> None:
        async with trio.open_nursery() as nursery:
            await play(Site(report, random.Random(seed), nursery, trace))
            nursery.cancel_scope.cancel()

    report.lines = run_traced(seed, main, _DURATION_S_MAX, show).lines
    report.happened = Counter(
        {name: report.happened[name] for name in ("node.addresses.taken", "node.cluster.stopped")}
    )
    return report
