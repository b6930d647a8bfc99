"""Faults that last longer than every bound of progress. Each leaves a healthy quorum, or slows all members alike."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from itertools import permutations, product
from typing import Final

import trio
from attrs import define, field, frozen

from coord.errors import ApiError
from coord.protocol.ops import Method, Op
from coord.testing.cluster import Cluster
from simulators.checks.progress import DEAD_TTL, LEADER, NEAR, TTL, ProgressChecker
from simulators.nodes.convergence import upgrade_outdated
from simulators.nodes.operator import Operator
from simulators.nodes.workloads.probes import LOCK_NAMES, Probes, is_ready

DURATION: Final = 30
"""In election timeouts, like all times here."""
LONG_ROUND_TRIPS: Final = "long round trips"
ALL_STARVE: Final = "all members starve"
_SETTLED_S: Final = 50.0
"""Members notice a new distance within 20 s, and compare for as long again."""


@define(eq=False)
class Degradation:
    """One lasting fault, with the probes that judge it. `victims` are the members that it may harm."""

    cluster: Cluster
    randomness: random.Random
    checker: ProgressChecker
    fault: LastingFault
    duration: float = DURATION
    victims: list[str] = field(init=False)
    probes: Probes = field(init=False)
    _ends_at: float = 0.0

    async def run(self, on_edge: Callable[[], None]) -> None:
        """Play the fault while the probes run. No other fault may be active."""
        await self.choose_victims()
        async with trio.open_nursery() as nursery:
            await self.probes.start(nursery)
            await self.play(on_edge)
            nursery.cancel_scope.cancel()

    async def choose_victims(self) -> None:
        """Wait until all members are ready, and choose among them."""
        cluster = self.cluster
        with trio.fail_after(DURATION * self.checker.election_s):
            await upgrade_outdated(cluster)
            while not all(is_ready(member.node) for member in cluster.processes):  # noqa: ASYNC110  # virtual time
                await trio.sleep(0.1)
        self.victims = self.fault.victims(await self._members())
        self.probes = Probes(cluster, self.checker, [name for name in cluster.names if name not in self.victims])

    async def play(self, on_edge: Callable[[], None]) -> None:
        """Play the fault, and repair it. `on_edge` is called just before each."""
        cluster = self.cluster
        await self.probes.sleep(self.randomness.uniform(0, 2))
        on_edge()
        cluster.trace("lasting fault", victims=self.victims, leader=cluster.leader_now())
        self._ends_at = trio.current_time() + self.duration * self.checker.election_s
        await self.fault.inject(self)
        await trio.sleep_until(self._ends_at)
        on_edge()
        cluster.heal()
        for name in self.victims:
            cluster.repair_disk(name)
        await self.probes.sleep(2)

    async def goes_on_after(self, low: float, high: float) -> bool:
        """Wait for a drawn time, and return whether the fault still lasts."""
        due = trio.current_time() + self.randomness.uniform(low, high) * self.checker.election_s
        await trio.sleep_until(min(due, self._ends_at))
        return due < self._ends_at

    @property
    def operator(self) -> Operator:
        """An operator who tries everything once."""
        return Operator(self.cluster, self.randomness, lambda: True)

    async def _members(self) -> list[str]:
        """Return all members, with the leader first or last."""
        leader = await self.cluster.leader()
        others = [name for name in self.cluster.names if name != leader]
        self.randomness.shuffle(others)
        return self.randomness.choice(([leader, *others], [*others, leader]))


@frozen
class LastingFault:
    """What a fault does, and how it picks its victims from all members."""

    inject: Callable[[Degradation], Awaitable[None]]
    victims: Callable[[list[str]], list[str]]


def _minority(members: list[str]) -> list[str]:
    return members[: (len(members) - 1) // 2]


def _nobody(members: list[str]) -> list[str]:
    return []


async def _slow_disk(run: Degradation) -> None:
    for name in run.victims:
        run.cluster.slow_disk(name, run.randomness.choice((0.3, 1.0, 4.0)), log_only=run.randomness.random() < 0.5)


async def _hung_disk(run: Degradation) -> None:
    for name in run.victims:
        log, store = run.randomness.choice(((True, True), (True, False), (False, True)))
        run.cluster.hang_disk(name, log=log, store=store)


async def _full_disk(run: Degradation) -> None:
    for name in run.victims:
        run.cluster.fill_disk(name)


async def _nearly_full_disk(run: Degradation) -> None:
    """There is space for some entries, but not for a snapshot."""
    for name in run.victims:
        run.cluster.fill_disk(name, run.randomness.choice((2_000, 8_000)))
    await _fall_behind(run)


async def _narrow_links(run: Degradation) -> None:
    bytes_per_s = run.randomness.choice((3_000, 10_000, 30_000))
    for pair in permutations(run.cluster.names, 2):
        if set(pair).intersection(run.victims):
            run.cluster.narrow(*pair, bytes_per_s)
    await _fall_behind(run)


async def _fall_behind(run: Degradation) -> None:
    """Pause the victims for so long that they may need a snapshot."""
    for name in run.victims:
        run.cluster.pause(name)
    await run.goes_on_after(3, 5)
    for name in run.victims:
        run.cluster.resume(name)


async def _long_round_trips(run: Degradation) -> None:
    """The manual's election timeout is ten round trips. Half of the clients are as far away."""
    far = [name for name in run.probes.names if run.randomness.random() < 0.5]
    for pair in permutations([*run.cluster.names, *far], 2):
        run.cluster.network.slow(*pair, run.checker.election_s / 20)


async def _dropped_flows(run: Degradation) -> None:
    """A NAT forgets its connections now and then: those of all clients, or those between two members."""
    cluster = run.cluster
    is_on = True
    while is_on:
        between_members = [tuple(run.randomness.sample(cluster.names, 2))]
        for pair in product(run.probes.names, cluster.names) if run.randomness.random() < 0.7 else between_members:
            cluster.drop_flows(*pair)
        is_on = await run.goes_on_after(1.5 * TTL, 2 * TTL)


async def _at_quota(run: Degradation) -> None:
    """The space comes back early enough to show whether those who wait go on. Mostly, no allowance is left."""
    monitors = [run.cluster.node(name).quota for name in run.cluster.names]
    usual_bytes = monitors[0].quota_bytes
    has_allowance = run.randomness.random() < 0.25
    for monitor in monitors:
        monitor.quota_bytes = max(monitor.in_use_bytes // 2, 1)
        monitor.allowance_bytes_min *= has_allowance
    await run.goes_on_after(TTL, 1.3 * TTL)
    for monitor in monitors:
        monitor.quota_bytes = usual_bytes


async def _leader_changes(run: Degradation) -> None:
    """No leader stays for half a TTL."""
    while await run.goes_on_after(0.25 * DEAD_TTL, 0.45 * DEAD_TTL):
        await run.operator.move(None)


async def _rolling_upgrade(run: Degradation) -> None:
    """One member after the other restarts with this release, again and again. Then the cluster version rises."""
    cluster = run.cluster
    while await run.goes_on_after(2, 4):
        if all(is_ready(member.node) for member in cluster.processes):
            run.victims.append(name := run.victims.pop(0))
            await cluster.stop(name)
            cluster.members[name].host.release = cluster.release
            await cluster.start(name)
            await run.operator.request(Method.CLUSTER_VERSION, cluster.release.knows)


async def _bulk_writes(run: Degradation) -> None:
    """A lock guards many keys below its name. Large entries come faster than a member can scan these."""
    connection = run.cluster.connection(run.cluster.names[0])

    async def put_many(prefix: bytes, count: int) -> None:
        puts = [[int(Op.PUT), [b"%s/%d" % (prefix, 1000 + number), b""]] for number in range(count)]
        with suppress(ApiError):
            await connection.write(0, 0, [0, int(Op.TXN), None, [[], puts, []]], 5.0)

    await put_many(LOCK_NAMES[0], 128)
    while await run.goes_on_after(0.05, 0.1):
        await put_many(b"p/bulk", 5)
    connection.close()


def _shared(inject: Callable[[Degradation], Awaitable[None]], elections_max: int) -> LastingFault:
    """Return a fault that all members have. The leader should stay, unless there is a better place (S48)."""

    async def inject_and_count(run: Degradation) -> None:
        cluster = run.cluster
        elections = cluster.happened["raft.election.won"]
        await inject(run)
        await run.goes_on_after(run.duration, run.duration)
        if (elections := cluster.happened["raft.election.won"] - elections) > elections_max:
            run.checker.fail(LEADER, f"there were {elections} elections")
        for name in cluster.names:
            cluster.repair_disk(name)

    return LastingFault(inject_and_count, _nobody)


async def _all_disks_slow(run: Degradation) -> None:
    low_s, high_s = run.randomness.choice(((1.1, 1.9), (0.0, 2.0), (2.0, 2.0)))
    log_only = run.randomness.random() < 0.3
    for name in run.cluster.names:
        # A simulated write has two delays.
        run.cluster.slow_disk(name, high_s / 2, delay_s_min=low_s / 2, log_only=log_only)


async def _all_disks_stall(run: Degradation) -> None:
    """Shared storage fails over now and then. Its stall reaches the members one after the other."""
    cluster = run.cluster
    is_on = True
    while is_on:
        for name in run.randomness.sample(cluster.names, len(cluster.names)):
            cluster.hang_disk(name)
            await run.goes_on_after(0, 0.05)
        await run.goes_on_after(2, 8)
        for name in cluster.names:
            cluster.repair_disk(name)
        is_on = await run.goes_on_after(4, 6)


async def _all_starve(run: Degradation) -> None:
    """The members run on one host, whose CPUs are all busy."""
    stall = run.randomness.choice((0.15, 0.3))

    async def starve(name: str) -> None:
        while await run.goes_on_after(0.005, 0.05):
            run.cluster.pause(name)
            await run.goes_on_after(0.02, stall)
            run.cluster.resume(name)

    async with trio.open_nursery() as nursery:
        for name in run.cluster.names:
            nursery.start_soon(starve, name)


async def _all_links_slow(run: Degradation) -> None:
    """The timers are not made for this network, whose delay also changes."""
    delay_s = run.randomness.choice((0.1, 0.2, 0.3))
    is_on = True
    while is_on:
        for pair in permutations(run.cluster.names, 2):
            run.cluster.network.slow(*pair, run.randomness.uniform(delay_s / 2, delay_s))
        is_on = await run.goes_on_after(0.5, 3)


@asynccontextmanager
async def _placed(run: Degradation, sites: dict[str, int], reader_site: int) -> AsyncIterator[float]:
    """Put the members and a reader into these sites. Yield the round trip between any two sites."""
    round_trip_s = run.randomness.uniform(0.06, 0.25)
    for one, other in permutations(sites, 2):
        run.cluster.network.slow(one, other, round_trip_s / 2 * (sites[one] != sites[other]))
    async with trio.open_nursery() as nursery:
        distances = {name: round_trip_s * (site != reader_site) for name, site in sites.items()}
        nursery.start_soon(run.probes.read_near, distances, run.randomness)
        yield round_trip_s
        nursery.cancel_scope.cancel()


async def _far_leader(run: Degradation) -> None:
    """The leader is in the smaller of two sites. It must move once, unless an earlier `move-leader` chose it (S48)."""
    cluster = run.cluster
    leader = await cluster.leader()
    is_pinned = cluster.node(leader).raft.is_pinned
    moves = cluster.happened["raft.leader.far"]
    far = _minority([leader, *(name for name in cluster.names if name != leader)])
    async with _placed(run, {name: int(name in far) for name in cluster.names}, 0):
        await trio.sleep(_SETTLED_S)
    moves = cluster.happened["raft.leader.far"] - moves
    if (await cluster.leader() in far, moves) != ((True, 0) if is_pinned else (False, 1)):
        run.checker.fail(LEADER, f"{cluster.leader_now()} leads after {moves} moves; {far=}, {is_pinned=}")
    if not run.checker.kept[NEAR.text]:
        run.checker.fail(NEAR, "all reads went to the leader")


async def _distant_failovers(run: Degradation) -> None:
    """The members are in up to three sites, and the leader is killed again and again (S10)."""
    cluster = run.cluster
    sites = {name: run.randomness.randrange(3) for name in cluster.names}
    async with _placed(run, sites, sites[cluster.names[0]]) as round_trip_s:
        while await run.goes_on_after(7, 10):
            if all(is_ready(member.node) for member in cluster.processes):
                await cluster.kill(leader := await cluster.leader(), power=False)
                await trio.sleep(run.checker.election_s + 2 * round_trip_s)
                if cluster.leader_now() is None:
                    run.checker.fail(LEADER, "the election was no faster than one after a timeout")
                await cluster.start(leader)


LASTING_FAULTS: Final = {
    "lasting slow disk": LastingFault(_slow_disk, _minority),
    "hung disk": LastingFault(_hung_disk, _minority),
    "nearly full disk": LastingFault(_nearly_full_disk, _minority),
    "full disk": LastingFault(_full_disk, _minority),
    LONG_ROUND_TRIPS: LastingFault(_long_round_trips, _nobody),
    "narrow links": LastingFault(_narrow_links, _minority),
    "dropped flows": LastingFault(_dropped_flows, _nobody),
    "store at its quota": LastingFault(_at_quota, _nobody),
    "leader changes": LastingFault(_leader_changes, _nobody),
    "rolling upgrade": LastingFault(_rolling_upgrade, list),
    "bulk writes": LastingFault(_bulk_writes, _nobody),
    "all disks slow": _shared(_all_disks_slow, 0),
    "all disks stall": _shared(_all_disks_stall, 0),
    # Followers take the first stall of their leader for a lost host, and then back off (S10).
    ALL_STARVE: _shared(_all_starve, 2),
    "all links slow": _shared(_all_links_slow, 0),
    "far leader": _shared(_far_leader, 1),
    "distant failovers": LastingFault(_distant_failovers, list),
}
