"""An operator who lists the locks, compares them with what the contenders know, and sometimes breaks one."""

from __future__ import annotations

from collections.abc import Iterator

import trio

from coord.client.admin.locks import LockRequest, LockStatus
from coord.client.client import Client
from coord.errors import CoordError
from coord.mvcc.auth.store import ROOT
from coord.testing.cluster import Cluster
from simulators.nodes.workloads.auth import ROOT_PASSWORD
from simulators.nodes.workloads.clients import Caller, World
from simulators.nodes.workloads.contenders import contend_by_recipe


async def list_and_break(caller: Caller, cluster: Cluster) -> None:
    """List the locks again and again, and note what is wrong in `world.wrong_lists`."""
    world = caller.world
    holders = dict[int, object]()
    while not world.is_over:
        try:
            async with cluster.client(caller.name, timeout=2.0, user=ROOT, password=ROOT_PASSWORD) as client:
                while not caller.world.is_over:
                    await trio.sleep(caller.randomness.uniform(0.2, 1.0))
                    await _list(caller, client, holders)
        except CoordError as error:
            world.trace("failed", client=caller.name, text=str(error))
            await trio.sleep(0.3)


async def _list(caller: Caller, client: Client, holders: dict[int, object]) -> None:
    world = caller.world
    called_at = trio.current_time()
    locks = list((await client.locks()).locks)
    for lock in locks:
        world.wrong_lists += _errors(world, lock, called_at)
        for one in (*lock.holders, *lock.waiters):
            if (holder := one.lease.holder) is not None:
                world.happened["holders of leases that were listed"] += 1
                if holders.setdefault(one.lease.id, holder) != holder:
                    world.wrong_lists.append(f"lease {one.lease.id:x} changed its holder")
    # The probes of progress must keep theirs.
    locks = [lock for lock in locks if lock.holders and not lock.holders[0].key.startswith(b"p/")]
    if locks and caller.randomness.random() < 0.1:
        shown = caller.randomness.choice(locks).holders[0]
        await trio.sleep(caller.randomness.choice((0.0, 0.0, 0.3)))
        await client.break_lock(shown)
        world.happened["locks that were broken"] += 1


def _errors(world: World, lock: LockStatus, called_at: float) -> Iterator[str]:
    def owners(one: LockRequest) -> list[str]:
        """Return who had been told before the call that it owns the lock by this key."""
        # A restore can go back to when a later owner still waited.
        told = [each for each in world.holdings if world.restored_at <= each.called_at and each.answered_at < called_at]
        return [each.client for each in told if each.key == one.key and each.fence == one.fence]

    for one in lock.waiters:
        if not one.may_hold and (names := owners(one)):
            yield f"{names[0]} holds {one.key!r}, but is listed as a waiter"
    for one in lock.holders:
        holder = one.lease.holder
        # Only coord's own clients have a name, and know their fence in every case.
        names = [name for name in owners(one) if name.startswith(contend_by_recipe.__name__)]
        if holder is not None and names and holder.name not in names:
            yield f"{names[0]} holds {one.key!r}, but {holder.name} is listed"
