"""Scenarios in which the disks of all members return from snapshots under real clients (S57).

They have the form of `nodes.scenarios`. The seed decides what the program uses, and how the members return.
"""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress
from typing import Final

import trio

from coord.client.client import Client
from coord.errors import Compacted, CoordError, LockLost
from coord.testing.checks.ledger import Ledger
from coord.testing.cluster import Cluster
from coord.testing.sim.node import SimHost
from simulators.nodes.scenarios.safety import Scenario

REPORTED: Final = "client.revision.reported"
_NOTICED_S: Final = 15.0
"""This covers the start of the members, an election, and the client's pauses between its dials."""


async def _write(client: Client, count: int) -> None:
    await client.put_many([(f"other/{number}", b"") for number in range(count)])


async def _restart_all(cluster: Cluster, roll_back: dict[str, SimHost] | None = None) -> None:
    for name in cluster.names:
        await cluster.kill(name)
    for name, image in (roll_back or {}).items():
        cluster.put_back(name, image)
        cluster.ledger = Ledger()  # the cluster will commit other entries at the same indexes
    async with trio.open_nursery() as nursery:
        for name in cluster.names:
            nursery.start_soon(cluster.start, name)
            await cluster.advance(cluster.randomness.choice((0.0, 0.3, 1.0)))
    await cluster.leader()


async def _images(cluster: Cluster) -> dict[str, SimHost]:
    await cluster.advance(1.0)
    return {name: cluster.members[name].host.image() for name in cluster.names}


async def a_client_notices_that_all_disks_went_back(cluster: Cluster) -> None:
    """Whatever a client waits for ends or starts anew, and nothing that it held in the snapshot stays held."""
    await cluster.leader()
    uses = cluster.randomness.sample(("watch", "view", "session"), cluster.randomness.randint(1, 3))
    async with cluster.client("app", timeout=30) as client, AsyncExitStack() as stack:
        await client.put("cfg", b"old")
        session = await stack.enter_async_context(client.session(ttl=30)) if "session" in uses else None
        async with AsyncExitStack() as released:
            if session is not None:
                await released.enter_async_context(session.lock("released"))
            images = await _images(cluster)
        await _write(client, cluster.randomness.randint(20, 200))
        watch = await stack.enter_async_context(client.watch("cfg")) if "watch" in uses else None
        view = await stack.enter_async_context(client.discover("api")) if "view" in uses else None
        await _restart_all(cluster, images)
        await cluster.advance(_NOTICED_S)
        assert cluster.happened[REPORTED] == 1, "the client has not told the cluster once"
        async with cluster.client("other", timeout=30) as other, other.session() as own, own.register("api", "a:1"):
            await other.put("cfg", b"new")
            await cluster.advance(1.0)
            assert view is None or len(view) == 1, "the view has missed an instance"
            assert session is None or session.is_lost, "a session of the lost history goes on"
            if watch is not None:
                with trio.move_on_after(1), suppress(Compacted):
                    await anext(watch)
                assert not watch.is_live, "a silent watch calls itself live"
            assert (found := await client.get("cfg", serializable=True)) is not None
            assert found.value == b"new"
            async with client.lock("released", wait=45):
                await client.put("after", b"")
        assert cluster.happened[REPORTED] == 1, "the client has told the cluster again"


async def a_holder_notices_that_all_disks_went_back(cluster: Cluster) -> None:
    """The snapshot has the holder's lease and key, so only the revision can tell it."""
    await cluster.leader()
    async with cluster.client("app", timeout=30) as client:
        try:
            async with client.lock("ledger", ttl=30):
                images = await _images(cluster)
                await _write(client, 20)
                await _restart_all(cluster, images)
                await cluster.advance(_NOTICED_S)
        except LockLost as error:
            assert "gone back" in str(error), error  # noqa: PT017
        else:
            raise AssertionError("the holder has kept its lock")


async def no_other_fault_looks_like_a_rollback(cluster: Cluster) -> None:
    """Stale members, recorded answers, slow answers and the rollback of a minority leave sessions and watches alone."""
    await cluster.leader()
    randomness = cluster.randomness

    async def work(client: Client) -> None:
        while True:
            with suppress(CoordError):
                await client.put("work", b"")
                await client.get("work", serializable=randomness.random() < 0.5)
                await client.status()
            await cluster.advance(randomness.random() / 2)

    async with (
        cluster.client("app") as client,
        client.session(ttl=60) as session,
        client.watch("cfg") as watch,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(work, client)
        for _ in range(4):
            name = randomness.choice(cluster.names)
            others = [other for other in cluster.names if other != name]
            image = cluster.members[name].host.image()
            cluster.partition([name], others)
            await cluster.advance(randomness.uniform(0.5, 2.0))
            for other in others:
                cluster.reset("app", other)
            await cluster.advance(randomness.uniform(0.5, 2.0))
            cluster.heal()
            await cluster.advance(2.0)
            if others and randomness.random() < 0.5:
                await cluster.kill(name)
                cluster.put_back(name, image)
                await cluster.start(name)
            else:
                await _restart_all(cluster)
            await cluster.advance(3.0)
        nursery.cancel_scope.cancel()
        with trio.CancelScope(shield=True):
            await client.put("cfg", b"", timeout=30)
            await anext(watch)
            session.check()
    assert not cluster.happened[REPORTED], "a client has taken another fault for a rollback"


SCENARIOS: Final[dict[str, Scenario]] = {
    scenario.__name__: scenario
    for scenario in (
        a_client_notices_that_all_disks_went_back,
        a_holder_notices_that_all_disks_went_back,
        no_other_fault_looks_like_a_rollback,
    )
}
