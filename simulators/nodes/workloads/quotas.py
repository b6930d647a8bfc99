"""An operator who changes quotas, a program that fills them, and a recount of each member's keys during the run."""

from __future__ import annotations

import random
from contextlib import AbstractContextManager, suppress
from typing import Any, Final
from unittest.mock import patch

import trio

from coord.codec import decode_trusted
from coord.errors import CoordError
from coord.mvcc.auth.store import ROOT
from coord.mvcc.machine import StateMachine
from coord.protocol.features import QUOTAS
from coord.protocol.ops import Op
from coord.testing.cluster import Cluster, State
from simulators.model.quotas import use_of
from simulators.nodes.operator import Operator
from simulators.nodes.workloads.auth import ROOT_PASSWORD
from simulators.nodes.workloads.clients import Caller

RECOUNTS: Final = "quotas recounted", "quotas recounted before their count was finished", "allowances recounted"
_PREFIXES: Final = (b"a/", b"i/", b"l/", b"l/1/", b"m", b"n/", b"q/", b"q/", b"q/1", b"w/", b"w/1")
"""Each kind of client writes below one of them, and some are nested."""
SMALL_QUOTAS: Final = {
    "COUNT_KEYS": (1, 2, 5),
    "QUOTA_ALLOWANCE_BYTES_MIN": (40, 200),
    "QUOTA_ALLOWANCE_KEYS_MIN": (1, 3),
    "QUOTA_MOVE_BYTES": (0, 8),
}


def small_quotas(randomness: random.Random) -> AbstractContextManager[object]:
    """Make the steps of a count and the allowances so small that a run meets their ends."""
    drawn: dict[str, Any] = {name: randomness.choice(values) for name, values in SMALL_QUOTAS.items()}
    patched: AbstractContextManager[object] = patch.multiple("coord.mvcc.quotas", **drawn)
    return patched


async def change_quotas(caller: Caller, cluster: Cluster) -> None:
    """Set and remove quotas that the clients of a run can reach. Finish an upgrade now and then, if they need one."""
    randomness = caller.randomness
    world = caller.world
    operator = Operator(cluster, randomness, lambda: world.is_over)
    while not world.is_over:
        await trio.sleep(randomness.uniform(0.02, 0.5))
        leader = cluster.leader_now()
        if leader is not None and not QUOTAS.is_on(cluster.node(leader).machine.version) and randomness.random() < 0.2:
            await operator.set_version(QUOTAS.since)
        limits = [randomness.choice(some) for some in ((0, 0, 30, 150, 1000), (0, 0, 1, 5, 25))]
        await caller.write(
            Op.QUOTA_SET, [randomness.choice(_PREFIXES), *limits], exactly_once=randomness.random() < 0.5
        )


async def put_in_runs(caller: Caller, cluster: Cluster) -> None:
    """Put many keys at once with a real client. A member applies such puts together, and counts them by other code."""
    randomness = caller.randomness
    world = caller.world
    with suppress(CoordError):
        async with cluster.client(caller.name, timeout=2.0, user=ROOT, password=ROOT_PASSWORD) as client:
            while not world.is_over:
                await trio.sleep(randomness.uniform(0.2, 1.0))
                keys = [b"q/%02d" % randomness.randrange(30) for _ in range(8)]
                with suppress(CoordError):
                    await client.delete(keys[0][:-1], prefix=True)
                    if randomness.random() < 0.4:
                        # The puts then meet a count that has just begun.
                        await client.quota_set(b"q", keys_max=1000)
                    await client.put_many({key: bytes(randomness.randrange(20)) for key in keys})
                    await trio.sleep(0.1)
                    await client.quota_remove(b"q")


async def recount(caller: Caller, cluster: Cluster) -> None:
    """Compare the counts of each member with its stored records. A later change of the quota could hide a wrong one."""
    world = caller.world
    while not world.is_over:
        await trio.sleep(0.1)
        for name in cluster.in_state(State.UP):
            node = cluster.members[name].node
            if node is None or node.applier.is_held or node.machine.is_applying:
                continue
            for prefix, quota in node.machine.quotas.by_prefix.items():
                counted = [quota.size.used, quota.keys.used]
                found = _use_of(node.machine, prefix, quota.cursor)
                kinds = True, quota.cursor is not None, quota.size.borrowed + quota.keys.borrowed > 0
                world.happened.update(dict(zip(RECOUNTS, map(int, kinds), strict=True)))
                if counted != found:
                    world.wrong_lists.append(f"{name} counts {counted} below {prefix!r}, and a recount finds {found}")
                    return


def _use_of(machine: StateMachine, prefix: bytes, cursor: bytes | None) -> list[int]:
    records = filter(None, map(machine.get, machine.index.slice(prefix, prefix + b"\xff", 100_000, machine.revision)))
    return use_of({pair[0]: pair for pair in map(decode_trusted, records)}, prefix, cursor)
