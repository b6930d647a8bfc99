"""Clients that contend for the same names: by etcd's Lock and Election services, and by coord's own recipe."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import trio

from coord.client.client import Client
from coord.client.recipes.session import Session
from coord.errors import ApiError, ConnectionLost, CoordError, LockTimeout, LockUnreachable
from coord.mvcc.auth.store import ROOT
from coord.protocol.ops import Op
from coord.testing.cluster import Cluster
from simulators.checks.locks import Holding
from simulators.nodes.workloads.auth import ROOT_PASSWORD
from simulators.nodes.workloads.clients import Caller
from simulators.nodes.workloads.etcd_connection import EtcdConnection

_TTL_S: Final = 2
_LOCK: Final = ("v3lockpb.Lock/Lock", "v3lockpb.Lock/Unlock")
ELECTION: Final = ("v3electionpb.Election/Campaign", "v3electionpb.Election/Resign")


async def contend_by_etcd(caller: Caller, names: Sequence[bytes]) -> None:
    """Lock or campaign, each time with a new lease. Calls are given up, and repeated through other members."""
    randomness = caller.randomness
    world = caller.world
    while not world.is_over:
        await trio.sleep(randomness.uniform(0.01, 0.3))
        lease = randomness.randrange(1, 2**63)
        name = randomness.choice(names)
        is_election = randomness.random() < 0.4
        called_at = trio.current_time()
        if not (await caller.write(Op.LEASE_GRANT, [_TTL_S, lease], exactly_once=False)).is_done:
            continue
        acquire, release = ELECTION if is_election else _LOCK
        for attempt in range(randomness.randint(2, 5)):
            if (answer := await call_once(caller, acquire, name, lease, caller.tag())) is not None:
                world.happened["elections by etcd's API" if is_election else "locks by etcd's API"] += 1
                world.happened["owners that had given up a call"] += attempt > 0
                key, fence = answer[1][1:3] if is_election else (answer[1], 0)
                await _hold(caller, Holding(caller.name, key, called_at, trio.current_time(), fence))
                await call_once(caller, release, answer[1])
                break
            await caller.renew([lease])
        if randomness.random() < 0.95:
            await caller.write(Op.LEASE_REVOKE, [lease], exactly_once=False)


async def call_once(caller: Caller, method: str, *fields: Any) -> list[Any] | None:
    """Make a call with a short timeout. It may be delayed so long that it arrives after the next one."""
    randomness = caller.randomness
    connection = caller.connect()
    assert isinstance(connection, EtcdConnection)
    try:
        with trio.move_on_after(randomness.choice((0.01, 0.03, 0.3, 1.0))):
            await caller.log_in(connection)
            connection.channel.delay(randomness.choice((0.0, 0.0, 0.1, 0.3)))
            return await connection.call(method, method.rpartition("/")[2], *fields)
    except (ApiError, ConnectionLost) as error:
        caller.world.trace("failed", client=caller.name, at=caller.member.name, call=method, text=str(error))
    caller.connect(fresh=True)
    return None


async def contend_by_recipe(caller: Caller, cluster: Cluster, names: Sequence[bytes]) -> None:
    """Take locks with a real client of coord, and keep its session as long as it can."""
    world = caller.world
    while not world.is_over:
        try:
            async with (
                cluster.client(caller.name, timeout=2.0, user=ROOT, password=ROOT_PASSWORD) as client,
                client.session(ttl=3 * _TTL_S) as session,
            ):
                while not (session.is_lost or caller.world.is_over):
                    if caller.randomness.random() < 0.5:
                        await _lock(caller, session, caller.randomness.choice(names))
                    else:
                        await _lock_by_client(caller, client, caller.randomness.choices(names, k=2))
        except CoordError as error:
            world.trace("failed", client=caller.name, text=str(error))
            await trio.sleep(0.1)


async def _lock(caller: Caller, session: Session, name: bytes) -> None:
    called_at = trio.current_time()
    try:
        async with session.lock(name, wait=caller.randomness.choice((0.3, 1.5))) as lock:
            caller.world.happened["locks by coord's recipe"] += 1
            await _hold(caller, Holding(caller.name, lock.key, called_at, trio.current_time(), lock.fence))
    except LockTimeout, LockUnreachable:
        return


async def _lock_by_client(caller: Caller, client: Client, names: Sequence[bytes]) -> None:
    called_at = trio.current_time()
    with suppress(LockTimeout, LockUnreachable):
        async with client.lock(*names, wait=caller.randomness.choice((0.3, 1.5)), ttl=3 * _TTL_S) as lock:
            caller.world.happened["locks by coord's recipe"] += 1
            now = trio.current_time()
            await _hold(caller, *(Holding(caller.name, key, called_at, now, fence) for key, fence in lock._key_fences))


async def _hold(caller: Caller, *holdings: Holding) -> None:
    for holding in holdings:
        caller.world.holdings.append(holding)
        caller.world.trace("holds", client=caller.name, key=holding.key, fence=holding.fence)
    try:
        await trio.sleep(caller.randomness.uniform(0.05, 0.5))
    finally:
        for holding in holdings:
            holding.released_at = trio.current_time()
