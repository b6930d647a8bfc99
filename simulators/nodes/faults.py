"""The faults of a simulated cluster. They are drawn from a seed, one or two at a time, and end after a while.

This file has kills, power failures, pauses, slow and failing disks, disk rollbacks, cloned machines, cuts, resets and
delays, and a member that only receives, only sends, or hardly gets a CPU. `operator_faults.py` adds an operator who
adds, removes, replaces and stops members. `lost_disks.py` adds a member that loses its disk and rejoins by itself,
while it crashes, loses another disk, or gets its former disk back.

Several disks can be rolled back at once. That fault excludes all others, because the guarantee needs a reachable member
with every write.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from functools import partial

import trio
from attrs import define, field

from coord.testing.cluster import Cluster, State
from coord.testing.deterministic import fork
from simulators.nodes.clones import clone_machine, run_clone

type Fault = Callable[["Nemesis"], Awaitable[None]]

_ROLLBACK_SIZE_MIN = 3
"""With two members, each quorum needs the rolled-back one."""
_CATCH_UP_TIMEOUT_S = 30.0


@define(eq=False)
class Nemesis:
    """Injects random faults, like Jepsen's nemesis. `counts` says how often each happened."""

    cluster: Cluster
    randomness: random.Random
    faults: Mapping[str, Fault]
    ends_at: float
    counts: Counter[str] = field(factory=Counter)
    size: int = field(init=False)
    """The initial number of members."""
    is_changing: bool = False
    """A membership change is in progress."""
    busy: set[str] = field(factory=set)
    """Members with a fault."""
    _active: int = 0
    """How many faults are active."""
    _is_exclusive: bool = False
    """One of them allows no other at the same time."""

    def __attrs_post_init__(self) -> None:
        self.size = len(self.cluster.names)

    async def run(self, tracks: int) -> None:
        """Run a number of faults at the same time, until the end."""
        async with trio.open_nursery() as nursery:
            for _ in range(tracks if self.faults else 0):
                nursery.start_soon(self._track, fork(self.randomness))

    async def _track(self, randomness: random.Random) -> None:
        while True:
            await trio.sleep(randomness.uniform(0.05, 1.5))
            if trio.current_time() >= self.ends_at:
                return
            await self.inject(randomness)

    async def inject(self, randomness: random.Random) -> None:
        """Start one fault, and wait until it ends."""
        while self._is_exclusive:  # noqa: ASYNC110  # virtual time
            await trio.sleep(0.05)
        kind = randomness.choice(tuple(self.faults))
        self.cluster.trace("fault", kind=kind)
        self.counts[kind] += 1
        self._active += 1
        try:
            await self.faults[kind](self)
        finally:
            self._active -= 1

    @asynccontextmanager
    async def exclusive(self) -> AsyncIterator[None]:
        """Wait until all other faults have ended, and allow none meanwhile."""
        # A fault that waits here has not done anything yet.
        self._active -= 1
        try:
            while self._is_exclusive:  # noqa: ASYNC110  # virtual time
                await trio.sleep(0.05)
            self._is_exclusive = True
            try:
                while self._active:  # noqa: ASYNC110  # virtual time
                    await trio.sleep(0.05)
                yield
            finally:
                self._is_exclusive = False
        finally:
            self._active += 1

    # -- how faults choose ----------------------------------------------------------------------------------------

    def victim(self) -> str | None:
        """Return a member without another fault, the leader more often than others, or None."""
        free = [name for name in self.cluster.in_state(State.UP) if name not in self.busy]
        if not free:
            return None
        leader = self.cluster.leader_now()
        if leader in free and self.randomness.random() < 0.5:
            return leader
        return self.randomness.choice(free)

    def begin_change(self) -> bool:
        """Begin a membership change, unless one is in progress. Its end resets `is_changing`."""
        is_free = not self.is_changing
        self.is_changing = True
        return is_free

    async def while_busy(self, name: str, body: Callable[[], Awaitable[None]]) -> None:
        """Run `body`, and keep other faults away from the member meanwhile."""
        self.busy.add(name)
        try:
            await body()
        finally:
            self.busy.discard(name)

    async def wait(self, low_s: float, high_s: float) -> None:
        """Wait for the duration of a fault, but not beyond the end."""
        left_s = self.ends_at - trio.current_time()
        await trio.sleep(max(0.0, min(self.randomness.uniform(low_s, high_s), left_s)))

    def pair(self) -> tuple[str, str]:
        """Return two members."""
        names = self.cluster.names
        one = self.randomness.choice(names)
        return one, self.randomness.choice([name for name in names if name != one] or names)


async def _kill(nemesis: Nemesis, *, power: bool = True) -> None:
    name = nemesis.victim()
    if name is None:
        return
    cluster = nemesis.cluster

    async def body() -> None:
        await cluster.kill(name, power=power)
        await nemesis.wait(0.01, nemesis.randomness.choice((0.3, 2.0, 6.0)))
        await cluster.start(name)

    await nemesis.while_busy(name, body)


async def _crash(nemesis: Nemesis) -> None:
    await _kill(nemesis, power=False)


async def _blackout(nemesis: Nemesis) -> None:
    """The power fails everywhere at once."""
    cluster = nemesis.cluster
    names = [name for name in cluster.in_state(State.UP) if name not in nemesis.busy]
    nemesis.busy.update(names)
    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(cluster.kill, name)
    await nemesis.wait(0.1, 1.0)
    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(cluster.start, name)
    nemesis.busy.difference_update(names)


async def _pause(nemesis: Nemesis) -> None:
    """Longer than an election, and sometimes longer than a lease."""
    name = nemesis.victim()
    if name is None:
        return
    cluster = nemesis.cluster

    async def body() -> None:
        cluster.pause(name)
        await nemesis.wait(0.05, nemesis.randomness.choice((0.5, 3.0, 7.0)))
        cluster.resume(name)

    await nemesis.while_busy(name, body)


async def _slow_disk(nemesis: Nemesis) -> None:
    """Sometimes the power fails before the end. Then only what waits for the disk may be lost."""
    name = nemesis.victim()
    if name is None:
        return
    cluster = nemesis.cluster
    randomness = nemesis.randomness

    async def body() -> None:
        cluster.slow_disk(name, randomness.choice((0.02, 0.1, 0.6)), log_only=randomness.random() < 0.5)
        await nemesis.wait(0.3, 4.0)
        if randomness.random() < 0.4:
            await cluster.kill(name)
            await nemesis.wait(0.01, 1.0)
            await cluster.start(name)
        cluster.slow_disk(name)

    await nemesis.while_busy(name, body)


async def _fail_disk(nemesis: Nemesis) -> None:
    name = nemesis.victim()
    if name is None:
        return
    cluster = nemesis.cluster

    async def body() -> None:
        await cluster.fail_disk(name)
        await nemesis.wait(0.01, 2.0)
        await cluster.start(name)

    await nemesis.while_busy(name, body)


async def _roll_back(nemesis: Nemesis) -> None:
    """Roll back the disks of up to all members but one, each to another moment.

    The guarantee needs a member that has every write and answers. So no other fault is injected until all have caught
    up.
    """
    cluster = nemesis.cluster
    randomness = nemesis.randomness
    if len(cluster.names) < _ROLLBACK_SIZE_MIN:
        return
    copies = {}
    for _ in range(randomness.randint(1, len(cluster.names) - 1)):
        if (name := nemesis.victim()) is not None:
            copies[name] = cluster.members[name].host.image(), cluster.node(name).member_id
        await nemesis.wait(0.1, 1.5)
    async with nemesis.exclusive():
        # Another member can have a name now. The copy of a removed one would only replace it.
        up = cluster.in_state(State.UP)
        names = [name for name, (_, member) in copies.items() if name in up and cluster.node(name).member_id == member]
        for name in names:
            await cluster.kill(name)
        if any(_has_everything(cluster, name) for name in cluster.in_state(State.UP)):
            for name in names:
                cluster.put_back(name, copies[name][0])
            if len(names) > 1:
                nemesis.counts["rollback of several disks"] += 1
        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(_start_after, cluster, name, randomness.choice((0.0, 0.0, 0.3, 2.0)))
        for name in names:
            await _wait_caught_up(cluster, name)


def _has_everything(cluster: Cluster, name: str) -> bool:
    """Return whether a member is a voter whose log holds all that was committed."""
    raft = cluster.node(name).raft
    index = max(cluster.ledger.entries, default=0)
    is_held = index <= raft.log.committed or raft.log.holds(index, cluster.ledger.entries[index][0])
    return is_held and raft.member_id in raft.configuration.voters - raft.configuration.blank


async def _start_after(cluster: Cluster, name: str, seconds: float) -> None:
    await trio.sleep(seconds)
    await cluster.start(name)


async def _wait_caught_up(cluster: Cluster, name: str) -> None:
    """Wait until a member has everything that was committed when it started."""
    committed = max(cluster.node(other).raft.log.committed for other in cluster.names)
    with trio.move_on_after(_CATCH_UP_TIMEOUT_S):
        node = cluster.node(name)
        while node.rejoin.is_rejoining or node.machine.applied_index < committed:  # noqa: ASYNC110  # virtual time
            await trio.sleep(0.05)


async def _clone(nemesis: Nemesis) -> None:
    """Clone a member's machine while it runs, and start the clone elsewhere. Sometimes the member is down then."""
    name = nemesis.victim()
    if name is None:
        return
    cluster = nemesis.cluster
    randomness = nemesis.randomness

    async def body() -> None:
        copy = clone_machine(cluster, name)
        await nemesis.wait(0.0, 1.0)
        away = randomness.choice(("", "paused", "dead"))
        if away == "paused":
            cluster.pause(name)
        elif away == "dead":
            await cluster.kill(name)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_clone, cluster, copy, randomness.uniform(0.5, 6.0))
            await nemesis.wait(0.1, 3.0)
            if away == "paused":
                cluster.resume(name)
            elif away == "dead":
                await cluster.start(name)

    await nemesis.while_busy(name, body)


async def _isolate(nemesis: Nemesis) -> None:
    cluster = nemesis.cluster
    name = nemesis.victim() or nemesis.randomness.choice(cluster.names)
    cluster.partition([name], [other for other in cluster.names if other != name])
    await nemesis.wait(0.3, 5.0)
    cluster.heal()


async def _split(nemesis: Nemesis) -> None:
    cluster = nemesis.cluster
    names = list(cluster.names)
    nemesis.randomness.shuffle(names)
    half = nemesis.randomness.randint(1, max(len(names) - 1, 1))
    cluster.partition(names[:half], names[half:])
    await nemesis.wait(0.3, 5.0)
    cluster.heal()


async def _one_way(nemesis: Nemesis) -> None:
    one, other = nemesis.pair()
    nemesis.cluster.cut(one, other)
    await nemesis.wait(0.3, 6.0)
    nemesis.cluster.heal()


async def _reset(nemesis: Nemesis) -> None:
    one, other = nemesis.pair()
    nemesis.cluster.trace("reset", one=one, other=other)
    nemesis.cluster.network.reset(one, other)
    await trio.lowlevel.checkpoint()


async def _slow(nemesis: Nemesis) -> None:
    one, other = nemesis.pair()
    delay_s = nemesis.randomness.choice((0.02, 0.1, 0.5))
    nemesis.cluster.trace("slow", sender=one, receiver=other, delay_s=delay_s)
    nemesis.cluster.network.slow(one, other, delay_s)
    await nemesis.wait(0.3, 4.0)
    nemesis.cluster.network.slow(one, other, 0.0)


async def _cut_one_way(nemesis: Nemesis, *, is_heard: bool) -> None:
    """Cut one direction between a member and all others."""
    cluster = nemesis.cluster
    name = nemesis.victim() or nemesis.randomness.choice(cluster.names)
    for other in cluster.names:
        if other != name:
            cluster.cut(*((other, name) if is_heard else (name, other)))
    await nemesis.wait(0.3, 5.0)
    cluster.heal()


async def _starve(nemesis: Nemesis) -> None:
    """Let a member run only for moments, as on a host whose CPUs are all busy."""
    name = nemesis.victim()
    if name is None:
        return
    cluster = nemesis.cluster
    randomness = nemesis.randomness

    async def body() -> None:
        ends_at = min(trio.current_time() + randomness.uniform(1.0, 6.0), nemesis.ends_at)
        stall_s = randomness.choice((0.2, 0.5, 1.2))
        while trio.current_time() < ends_at:
            cluster.pause(name)
            await nemesis.wait(0.12, stall_s)
            cluster.resume(name)
            await trio.sleep(randomness.uniform(0.001, 0.03))

    await nemesis.while_busy(name, body)


FAULTS: dict[str, Fault] = {
    "kill": _kill,
    "crash": _crash,
    "blackout": _blackout,
    "pause": _pause,
    "slow disk": _slow_disk,
    "fail disk": _fail_disk,
    "rollback": _roll_back,
    "copy": _clone,
    "isolate": _isolate,
    "split": _split,
    "one way": _one_way,
    "reset": _reset,
    "slow": _slow,
}

PARTIAL_FAULTS: dict[str, Fault] = {
    "unheard": partial(_cut_one_way, is_heard=False),
    "deaf": partial(_cut_one_way, is_heard=True),
    "starve": _starve,
}
"""Gray failures: a member only receives, only sends, or hardly gets a CPU."""
