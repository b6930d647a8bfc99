"""The faults of a simulation. Each fault lasts a while, and ends by itself."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random
from typing import Final

from attrs import define

from coord.protocol.ops import Op
from simulators.loops.cluster import Mode
from simulators.loops.forking import fork_and_check
from simulators.loops.world import Owner, World

LOCKS: Final = ("a", "b")
"""The locks of all programs."""
_DURATIONS_S: Final = (0.01, 0.1, 0.4, 1.2, 6.0)

type Fault = Callable[[World, Random], Awaitable[None]]


async def _break_links(world: World, randomness: Random) -> None:
    name = randomness.choice(world.network.names)
    for wire in world.network.of(name):
        wire.reset()


async def _lose_answers(world: World, randomness: Random) -> None:
    """The node does what it is asked, and its answers are lost with the connection."""
    wires = world.network.of(randomness.choice(world.network.names))
    for wire in wires:
        wire.server.is_held = True
    await world.loop.sleep(randomness.choice(_DURATIONS_S))
    for wire in wires:
        wire.reset()


async def _hold_back(world: World, randomness: Random) -> None:
    """A node is silent. What it was sent before reaches it later, in spite of all that happened meanwhile."""
    network = world.network
    name = randomness.choice(world.network.names)
    if name in network.silent:
        return
    network.silent.add(name)
    for wire in network.of(name):
        wire.hold()
    await world.loop.sleep(randomness.choice(_DURATIONS_S))
    network.silent.discard(name)
    for wire in network.of(name):
        wire.release()


async def _kill(world: World, randomness: Random) -> None:
    network = world.network
    name = randomness.choice(world.network.names)
    network.down.add(name)
    for wire in network.of(name):
        wire.reset()
    await world.loop.sleep(randomness.choice(_DURATIONS_S))
    network.down.discard(name)


async def _lose_the_leader(world: World, randomness: Random) -> None:
    cluster = world.cluster
    cluster.mode = randomness.choice((Mode.REFUSING, Mode.LEADER_CHANGING))
    await world.loop.sleep(randomness.choice(_DURATIONS_S))
    cluster.mode = Mode.SERVING
    cluster.leader_id = randomness.randint(1, len(world.network.names))


async def _revoke(world: World, randomness: Random) -> None:
    """An operator ends a lease."""
    if leases := sorted(world.cluster.lease_ends):
        lease = randomness.choice(leases)
        world.revoked.add(lease)
        world.cluster.write_directly(Op.LEASE_REVOKE, lease)


@define(eq=False)
class _Rival:
    """A lock's owner in another process, which is not paused."""

    fence: int
    is_lost: bool = False


async def _pause(world: World, randomness: Random) -> None:
    """The process is paused. Leases end meanwhile, and another process takes the locks."""
    cluster = world.cluster
    seconds = randomness.choice((0.2, 2.0, 6.0, 30.0))
    ended = cluster.expire(world.loop.now() + seconds)
    world.happened["leases that ended during a pause"] += len(ended)
    rivals: list[Owner] = []
    for name in LOCKS:
        if not cluster.pairs(name.encode() + b"/") and randomness.random() < 0.7:
            lease = cluster.write_directly(Op.LEASE_GRANT, 3600, 0)[0]
            cluster.write_directly(Op.PUT, b"%s/%x" % (name.encode(), lease), b"", lease)
            rivals.append(Owner(name, lease, _Rival(cluster.machine.revision)))
    world.run.jump(seconds)
    world.paused_s += seconds
    for rival in rivals:
        world.own(rival)
    await world.loop.sleep(randomness.choice((0.0, 0.5, 3.0)))
    for rival in rivals:
        assert isinstance(rival.owned, _Rival)
        rival.owned.is_lost = True
        if rival.lease in cluster.lease_ends:
            cluster.write_directly(Op.PUT, b"effect/" + rival.name.encode(), b"%d" % rival.owned.fence)
            cluster.write_directly(Op.LEASE_REVOKE, rival.lease)


FAULTS: Final[dict[str, Fault]] = {
    "break links": _break_links,
    "lose answers": _lose_answers,
    "hold back": _hold_back,
    "kill": _kill,
    "lose the leader": _lose_the_leader,
    "revoke": _revoke,
    "pause": _pause,
}


async def strike(world: World, randomness: Random, names: tuple[str, ...], until: float) -> None:
    """Cause one fault after the other. The process forks before each."""
    while world.loop.now() < until:
        await world.loop.sleep(randomness.expovariate(3.0))
        fork_and_check(world)
        name = randomness.choice(names)
        world.trace("fault", name=name)
        world.happened[name] += 1
        world.faults_open += 1
        await FAULTS[name](world, randomness)
        world.faults_open -= 1
        world.calm_since = world.loop.now()
        world.trace("fault is over", name=name)
