"""Lost disks in a cluster with `--auto-rejoin` (S1): a fault that is drawn with the others, and short scenarios."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from coord.errors import ApiError, ConnectionLost
from coord.protocol.ops import Method
from coord.testing.cluster import Cluster, State
from coord.testing.sim.node import peer_url
from simulators.nodes.convergence import upgrade
from simulators.nodes.faults import Fault, Nemesis
from simulators.nodes.operator_faults import VOTERS_MIN, have_all_joined

_POLL_S: Final = 0.05
_PATIENCE_S: Final = 3.0
_WRITES: Final = 30


async def _lose_disk(nemesis: Nemesis) -> None:
    """A member loses its disk, and starts with the same flags. An operator only helps with older releases.

    On its way back it may crash at any step, lose the next disk too, or get the first one back for a while.
    """
    cluster = nemesis.cluster
    randomness = nemesis.randomness
    name = nemesis.victim()
    if name is None or len(cluster.names) < VOTERS_MIN or not have_all_joined(nemesis) or not nemesis.begin_change():
        return
    member = cluster.members[name]

    async def body() -> None:
        await cluster.kill(name)
        first = member.host.image()
        await cluster.wipe(name)
        # The others may refuse the older release.
        member.host.release = cluster.release
        for _ in range(randomness.choice((0, 0, 1, 2))):
            mishap = randomness.choice(("crash", "second loss", "return"))
            await _run_for(cluster, name, randomness.uniform(0.0, 3.0))
            nemesis.counts[f"{mishap} after a lost disk"] += 1
            if mishap == "return":
                member.host.roll_back(first)
                await _run_for(cluster, name, randomness.uniform(0.0, 2.0))
            if mishap != "crash":
                await cluster.wipe(name)
        await nemesis.wait(0.0, 1.0)
        has_rejoined = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_upgrade_until, nemesis, has_rejoined)
            await rejoin(cluster, name)
            has_rejoined.set()

    await nemesis.while_busy(name, body)
    nemesis.is_changing = False


async def _upgrade_until(nemesis: Nemesis, has_rejoined: trio.Event) -> None:
    """Upgrade the other members while the wait lasts. One whose release is refused is missing from the quorum."""
    cluster = nemesis.cluster
    while True:
        with trio.move_on_after(_PATIENCE_S):
            await has_rejoined.wait()
            return
        for name in cluster.names:
            member = cluster.members[name]
            if member.host.release is not cluster.release and member.state is State.UP and name not in nemesis.busy:
                await nemesis.while_busy(name, partial(upgrade, cluster, name))


async def _run_for(cluster: Cluster, name: str, seconds: float) -> None:
    with trio.move_on_after(seconds):
        await cluster.start(name)
        await trio.sleep_forever()
    await cluster.kill(name)


async def rejoin(cluster: Cluster, name: str) -> None:
    """Start a member that has lost its disk, and wait until all count it. None may do so before it has caught up."""
    await cluster.start(name)
    cluster.members[name].is_wiped = False
    node = cluster.node(name)
    while True:
        nodes = [member.node for member in cluster.members.values() if member.node is not None]
        counts = [node.member_id in other.raft.configuration.voters for other in nodes]
        assert node.raft.log.last_index or not any(counts), f"{name} counts in a quorum with an empty log"
        assert not node.removed.is_set(), f"{name} was removed after it had rejoined"
        if all(counts):
            return
        await trio.sleep(_POLL_S)


LOSSES: Final[dict[str, Fault]] = {"lost disk": _lose_disk}


async def two_disks_are_lost_while_the_third_member_is_cut_off(cluster: Cluster) -> None:
    """The two empty members are a majority of the initial ones. They must not begin a second cluster."""
    await _write(cluster)
    lost = ("n1", "n2")
    cluster.partition(lost, ["n3"])
    for name in lost:
        await cluster.wipe(name)
    await _assert_none_starts(cluster, lost)


async def the_initial_member_of_a_grown_cluster_loses_its_disk(cluster: Cluster) -> None:
    """Its flags name only itself. The later members must keep it from founding, and take it back."""
    for name in (cluster.new_name(), cluster.new_name()):
        await _request(cluster, Method.MEMBER_ADD, [peer_url(name)])
        cluster.add(name)
        await rejoin(cluster, name)
    await _write(cluster)
    await cluster.wipe("n1")
    await rejoin(cluster, "n1")
    assert await cluster.connection("n1").get(b"acknowledged/0") == b"yes", "n1 has founded a second cluster"


async def a_member_rejoins_on_a_slow_link(cluster: Cluster) -> None:
    """The leader finds the empty node, but its entries are long in coming."""
    await _write(cluster)
    leader = await cluster.leader()
    name = next(one for one in cluster.names if one != leader)
    await cluster.wipe(name)
    cluster.slow(leader, name, 0.2)
    await rejoin(cluster, name)


async def one_of_two_members_loses_its_disk_and_gets_it_back(cluster: Cluster) -> None:
    """The leader alone cannot replace it. An entry that waits for a quorum would remove it when it is back."""
    await _write(cluster)
    name = next(one for one in cluster.names if one != cluster.leader_now())
    await cluster.kill(name)
    first = cluster.members[name].host.image()
    await cluster.wipe(name)
    await _run_for(cluster, name, 3.0)
    cluster.members[name].host.roll_back(first)
    await cluster.start(name)
    await cluster.advance(5.0)
    assert cluster.members[name].state is State.UP, f"{name} was removed, although it has its disk"


async def _request(cluster: Cluster, method: Method, *arguments: object) -> None:
    while True:
        try:
            await cluster.connection(await cluster.leader()).request(method, list(arguments), 5.0)
        except ApiError, ConnectionLost:
            await cluster.advance(0.2)
        else:
            return


async def _write(cluster: Cluster) -> None:
    """Wait until all members count, and have the cluster acknowledge some writes."""
    while any(error is not None for name in cluster.names for error in cluster.node(name).service.health().values()):
        await cluster.advance(_POLL_S)
    for number in range(_WRITES):
        await cluster.connection(await cluster.leader()).put(b"acknowledged/%d" % number, b"yes")


async def _assert_none_starts(cluster: Cluster, names: tuple[str, ...]) -> None:
    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(cluster.start, name)
        await cluster.advance(10.0)
        assert not any(cluster.members[name].node for name in names), "empty members have founded a second cluster"
        nursery.cancel_scope.cancel()


LOSS_SCENARIOS: Final[dict[str, tuple[Callable[[Cluster], Awaitable[None]], int]]] = {
    scenario.__name__: (scenario, size)
    for scenario, size in (
        (two_disks_are_lost_while_the_third_member_is_cut_off, 3),
        (the_initial_member_of_a_grown_cluster_loses_its_disk, 1),
        (a_member_rejoins_on_a_slow_link, 3),
        (one_of_two_members_loses_its_disk_and_gets_it_back, 2),
    )
}
"""Each scenario, and the number of its initial members."""
