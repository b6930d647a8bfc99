"""What the node simulator's faults lack. A run may end with one of these, when its cluster is healthy again."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

import trio

from coord.errors import ApiError
from coord.limits import KIB, LARGE_DELETE_KEYS
from coord.mvcc.auth.store import ROOT, Login
from coord.protocol.features import USERS
from coord.protocol.ops import Method, Op
from coord.testing.cluster import Cluster
from coord.testing.sim.node import SimClient
from coord.types import PermissionType

type Scene = Callable[[Cluster, random.Random], Awaitable[None]]
SMALL_QUOTA: Final[dict[str, Any]] = {"quota_bytes": 512 * KIB, "compacts_before_quota": True}
_HASH: Final = "$2a$04$" + "." * 53


def _client(cluster: Cluster, randomness: random.Random, login: Login | None = None) -> SimClient:
    node = cluster.node(randomness.choice(cluster.names))
    return SimClient(node, login=login or Login(ROOT, 0, "10.0.0.1:4000"))


async def power_cut(cluster: Cluster, randomness: random.Random) -> None:
    """All hosts lose power. Sometimes only one returns."""
    names = randomness.sample(cluster.names, len(cluster.names))
    cluster.trace("power cut", size=len(names))
    for name in names:
        await cluster.kill(name)
    await trio.sleep(randomness.uniform(8, 40))
    is_final = randomness.random() < 0.4
    async with trio.open_nursery() as nursery:
        for name in names[: 1 if is_final else None]:
            nursery.start_soon(cluster.start, name)
            await trio.sleep(randomness.uniform(0, 2))
    await trio.sleep(6)


async def large_delete(cluster: Cluster, randomness: random.Random) -> None:
    """Many keys go with one write. Sometimes they are a few too few to be named, or their expiry was planned."""
    client = _client(cluster, randomness)
    count = LARGE_DELETE_KEYS + randomness.choice((-1, 0, 200, 500))
    lease, _ = await client.write(Op.LEASE_GRANT, [3])
    puts = [[0, int(Op.PUT), None, [b"many/%d" % number, b"", lease]] for number in range(count)]
    for first in range(0, count, 250):
        await client.write_many(puts[first : first + 250])
    everything = [b"many/", b"many0"]
    ways = ((Op.DELETE_RANGE, everything), (Op.TXN, [[], [[2, everything]], []]), (Op.LEASE_REVOKE, [lease]), None)
    way = randomness.choice(ways)
    is_planned = way is None and randomness.random() < 0.5
    if not is_planned:
        await client.request(Method.LEASE_KEEP_ALIVE, [[lease]])
        cluster.trace("deletes", keys=count)
    if way:
        await client.write(*way)
    await trio.sleep(5)
    await _routine_deletes(client, randomness)


async def _routine_deletes(client: SimClient, randomness: random.Random) -> None:
    """One client deletes a small range again and again, sometimes more often than a node logs."""
    for _ in range(randomness.randint(2, 9)):
        for number in range(randomness.randint(2, 4)):
            await client.put(b"tmp/%d" % number, b"")
        await client.write(Op.DELETE_RANGE, [b"tmp/", b"tmp0"])
        await trio.sleep(0.4)


async def lost_access(cluster: Cluster, randomness: random.Random) -> None:
    """One user loses its access. Another one is refused too, but has never had any."""
    if not all(USERS.is_on(cluster.node(name).machine.version) for name in cluster.names):
        return
    root = _client(cluster, randomness)
    everything = [b"", b"\0"]
    await root.write(Op.ROLE_ADD, ["all"])
    await root.write(Op.ROLE_GRANT, ["all", int(PermissionType.READWRITE), *everything])
    for name in (ROOT, "ann", "bob"):
        await root.write(Op.USER_ADD, [name, _HASH])
    for name, role in ((ROOT, ROOT), ("ann", "all")):
        await root.write(Op.USER_GRANT, [name, role])
    await root.write(Op.AUTH_ENABLE, [True])
    await trio.sleep(1)
    logins = [Login(name, root.node.machine.auth.users[name].generation, "10.0.0.2:4000") for name in ("ann", "bob")]
    changes = (
        (Op.USER_REVOKE, ["ann", "all"]), (Op.USER_DELETE, ["ann"]), (Op.USER_PASSWORD, ["ann", _HASH]),
        (Op.ROLE_DELETE, ["all"]), (Op.ROLE_REVOKE, ["all", *everything]),
        (Op.ROLE_GRANT, ["all", int(PermissionType.READ), *everything]),
    )  # fmt: skip
    cluster.trace("takes access", user="ann")
    await root.write(*randomness.choice(changes))
    for login in logins * 2:
        await trio.sleep(randomness.uniform(0, 1))
        with suppress(ApiError):
            await _client(cluster, randomness, login).put(b"k", b"")


async def dropped_history(cluster: Cluster, randomness: random.Random) -> None:
    """One key is written again and again. This needs `SMALL_QUOTA`."""
    client = _client(cluster, randomness)
    for _ in range(40):
        with suppress(ApiError):
            await client.put(b"state", bytes(16 * KIB))
        await trio.sleep(0.2)


SCENES: Final[tuple[Scene | None, ...]] = (
    None, None, power_cut, large_delete, lost_access, power_cut, dropped_history, None, None,
)  # fmt: skip
"""The seeds take them in turn."""
