"""Holders of all kinds of one name, beside a script that puts, copies and imports their keys (S56)."""

from __future__ import annotations

from contextlib import AbstractContextManager, suppress
from typing import Any, Final
from unittest.mock import patch

import trio

from coord.client.recipes.session import Session
from coord.errors import CoordError, LockTimeout, LockUnreachable, OwnershipLost
from coord.mvcc.auth.store import ROOT
from coord.protocol.ops import Op
from coord.testing.cluster import Cluster
from simulators.checks.locks import Fenced
from simulators.nodes.workloads.auth import ROOT_PASSWORD
from simulators.nodes.workloads.clients import Caller
from simulators.nodes.workloads.contenders import ELECTION, call_once

CONTENDED_KEYS: Final = b"f/", b"f0"
_NAME: Final = "f/1"
_TTL_S: Final = 6
REFUSED: Final = "puts that would have taken a contender's lease"
RECREATED: Final = "copies of released keys"


def full_lease_rows() -> AbstractContextManager[object]:
    """Leave no room for notes in the row of a lease, as if each session held hundreds of locks."""
    return patch("coord.mvcc.leases.table.LOCK_NOTES_BYTES_PER_LEASE", 0)


async def hold_any_kind(caller: Caller, cluster: Cluster) -> None:
    """Take the name again and again under one session, so that a copy of a released key meets its owner."""
    while not caller.world.is_over:
        try:
            async with (
                cluster.client(caller.name, timeout=2.0, user=ROOT, password=ROOT_PASSWORD) as client,
                client.session(ttl=_TTL_S) as session,
            ):
                while not (session.is_lost or caller.world.is_over):
                    with suppress(LockTimeout, LockUnreachable, OwnershipLost):
                        await _hold(caller, session)
        except CoordError as error:
            caller.world.trace("failed", client=caller.name, text=str(error))
            await trio.sleep(0.1)


async def _hold(caller: Caller, session: Session) -> None:
    shared, lock = caller.randomness.choice(
        (
            ("", session.lock(_NAME, wait=1)),
            ("", session.write_lock(_NAME, wait=1)),
            ("read", session.read_lock(_NAME, wait=1)),
            ("semaphore", session.semaphore(_NAME, 2, wait=1)),
        )
    )
    async with lock as held:
        await _use(caller, shared, held.key, held.fence)


async def _use(caller: Caller, shared: str, key: bytes, fence: int) -> None:
    caller.world.fences.append(Fenced(_NAME, shared, key, fence, trio.current_time()))
    caller.world.trace("holds", client=caller.name, key=key, fence=fence)
    await trio.sleep(caller.randomness.uniform(0.05, 0.4))


async def campaign_with_one_lease(caller: Caller) -> None:
    """Do the same through etcd's API, which does not delete a key of its own first."""
    campaign, resign = ELECTION
    lease = 0
    while not caller.world.is_over:
        if not lease or (await caller.renew([lease])).result == [[lease, 0]]:
            lease = caller.randomness.randrange(1, 2**63)
            if not (await caller.write(Op.LEASE_GRANT, [_TTL_S, lease], exactly_once=False)).is_done:
                lease = 0
                await trio.sleep(0.1)
                continue
        if (answer := await call_once(caller, campaign, _NAME.encode(), lease, b"")) is not None:
            await _use(caller, "", *answer[1][1:3])
            await call_once(caller, resign, answer[1])
        await trio.sleep(caller.randomness.uniform(0.05, 0.5))


async def write_keys_of_locks(caller: Caller) -> None:
    """Read the keys below the name, and write them later, when they may be held or released."""
    randomness = caller.randomness
    while not caller.world.is_over:
        found = await caller.read(*CONTENDED_KEYS)
        await trio.sleep(randomness.choice((0.01, 0.1, 0.5)))
        if not found.is_done or not found.result[0]:
            continue
        key, _, _, _, lease, _ = randomness.choice(found.result[0])
        own = int(key.rpartition(b"/")[2], 16)
        copy = [key, b"copy"]
        writes: list[tuple[Op, list[Any]]] = [
            (Op.PUT, copy),
            (Op.PUT, copy),
            (Op.TXN, [[], [[int(Op.PUT), copy]], []]),
            (Op.PUT, [key, b"note", 0, False, False, True]),
            # A copy is given its lease, or removed, because etcd's clients would wait for it for ever.
            (Op.PUT, [key, b"note", own]),
            (Op.DELETE_RANGE, [key]) if not lease else (Op.IMPORT_PART, []),
        ]
        op, arguments = randomness.choice(writes)
        if op == Op.IMPORT_PART:
            await _import(caller, key)
            continue
        written = await caller.write(op, arguments, exactly_once=randomness.random() < 0.5)
        caller.world.happened[REFUSED] += "must keep that lease" in written.error[1]
        caller.world.happened[RECREATED] += written.is_done and arguments == copy


async def _import(caller: Caller, key: bytes) -> None:
    lease = caller.randomness.randrange(1, 2**63)
    deletes = [[int(Op.DELETE_RANGE), [key]]] * caller.randomness.randint(0, 1)
    await caller.write(Op.LEASE_GRANT, [_TTL_S, lease], exactly_once=True)
    await caller.write(
        Op.IMPORT_PART, [lease, 0, [[key, b"import", 0], [b"i/beside", b"", 0]], deletes], exactly_once=True
    )
    await caller.write(Op.IMPORT_COMMIT, [lease, 1], exactly_once=True)
