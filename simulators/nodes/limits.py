"""An operator who changes the limits of users, a program that meets them, and a user who wants its sessions."""

from __future__ import annotations

from contextlib import suppress

import trio

from coord.client.client import Client
from coord.errors import CoordError, ResourceExhausted
from coord.protocol.access.user_limits import KEEP
from coord.protocol.ops import Op
from coord.testing.cluster import Cluster
from simulators.nodes.auth import LIMITED, TRUSTED
from simulators.nodes.clients import Caller


async def change_limits(caller: Caller) -> None:
    """Set, keep and remove limits that the clients of a run can reach."""
    randomness = caller.randomness
    world = caller.world
    while not world.is_over:
        await trio.sleep(randomness.uniform(0.1, 0.8))
        limits = [randomness.choice((0, KEEP, *some)) for some in ((8, 20), (100, 1000), (2, 5), (2, 9), (4, 9))]
        user = randomness.choice((TRUSTED, TRUSTED, LIMITED))
        await caller.write(Op.USER_LIMIT, [user, *limits], exactly_once=randomness.random() < 0.5)


async def write_in_bursts(caller: Caller, cluster: Cluster) -> None:
    """Hold a session without keys, and send puts and deletes at once, so that the deletes pass puts that wait."""
    world = caller.world
    while not world.is_over:
        await trio.sleep(0.2)
        leader = cluster.leader_now()
        if leader is None or (user := cluster.node(leader).machine.auth.users.get(caller.user)) is None:
            continue
        login = {"user": caller.user, "password": world.passwords.get(user.password, "")}
        with suppress(CoordError):
            async with cluster.client(caller.name, timeout=2.0, **login) as client, client.session(ttl=4):
                async with trio.open_nursery() as nursery:
                    for _ in range(caller.randomness.randint(2, 12)):
                        nursery.start_soon(_put_once, caller, client)
                await trio.sleep(caller.randomness.uniform(0.1, 1.0))


async def _put_once(caller: Caller, client: Client) -> None:
    key = b"o/" + caller.tag()
    world = caller.world
    is_refused = False
    with suppress(CoordError):
        try:
            await client.put(key, b"")
        except ResourceExhausted:
            is_refused = True
        found = (await client.delete_response(key, prev_kv=True)).prev_kvs
        if found and (is_refused or found[0].version > 1):
            world.wrong_lists.append(f"the put of {key!r} was applied {'though refused' if is_refused else 'twice'}")


async def take_sessions(caller: Caller, cluster: Cluster) -> None:
    """Try to end the sessions of `write_in_bursts`, or to attach a key. The model knows when that is allowed."""
    randomness = caller.randomness
    world = caller.world
    while not world.is_over:
        await trio.sleep(randomness.uniform(0.1, 0.6))
        if (leader := cluster.leader_now()) is None:
            continue
        holders = cluster.node(leader).machine.auth.leases.holders
        if leases := sorted(lease for lease, one in holders.items() if one.name.startswith(write_in_bursts.__name__)):
            lease = randomness.choice(leases)
            writes = (Op.LEASE_REVOKE, [lease]), (Op.PUT, [b"l/9/" + caller.tag(), caller.tag(), lease])
            await caller.write(*randomness.choice(writes), exactly_once=randomness.random() < 0.5)
