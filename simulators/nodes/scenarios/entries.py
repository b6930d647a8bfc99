"""Scenarios for entries that are too large for one turn, or ask for more than fits into memory (S39)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final
from unittest.mock import patch

import trio

from coord.errors import ApiError
from coord.limits import ANSWER_BYTES_KEPT
from coord.mvcc.apply_result import ApplyResult
from coord.node import effects
from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.testing.cluster import Cluster
from coord.testing.sim.node import SimClient

_KEYS: Final = 40
_PREFIX: Final = [b"k", b"l"]


async def _fill(cluster: Cluster) -> tuple[str, str]:
    """Put the keys. Return the leader and another member."""
    leader = await cluster.leader()
    for number in range(_KEYS):
        await cluster.connection(leader).put(b"k%02d" % number, bytes(100))
    return leader, next(name for name in cluster.names if name != leader)


async def _write(cluster: Cluster, name: str, op: Op, arguments: list[Any]) -> None:
    with suppress(ApiError):
        await cluster.connection(name).write(0, 0, [0, int(op), None, arguments], 5.0)


async def _assert_same_state(cluster: Cluster) -> None:
    await cluster.advance(5.0)
    machines = [cluster.node(name).machine for name in cluster.names]
    states = {(machine.revision, machine.get(b"k00"), machine.get(b"z")) for machine in machines}
    assert len(states) == 1, f"members differ: {states}"


async def _stop_within_an_entry(node: Node) -> None:
    """Apply what waits, and stop in the middle of the first large entry. Time passes only while a member is idle."""
    node.applier.is_held = False
    node.loop.wake()
    while not node.machine.is_applying:
        await trio.lowlevel.checkpoint()
    node.applier.is_held = True


async def a_member_dies_within_an_entry(cluster: Cluster) -> None:
    """S39: its readers see all of a delete or nothing, and so does its store."""
    leader, name = await _fill(cluster)
    await cluster.advance(2.0)
    node = cluster.node(name)
    node.applier.is_held = True
    await cluster.connection(leader).put(b"z", b"is not flushed yet")
    writes = [[0, int(Op.PUT), None, [b"z", b"comes before the delete"]], [0, int(Op.DELETE_RANGE), None, _PREFIX]]
    await SimClient(cluster.node(leader)).write_many(writes)
    await cluster.advance(1.0)
    with patch("coord.mvcc.slicing.SLICE_WORK", 10):
        await _stop_within_an_entry(node)
    _, found = await cluster.connection(name).request(Method.RANGE, [b"k00", b"", 0, 0, 0, 0, True], 1.0)
    assert found[0], "a reader saw a part of a delete"
    await cluster.advance(2.0)
    await cluster.kill(name, power=False)
    await cluster.start(name)
    await _assert_same_state(cluster)


async def a_transaction_reads_too_much(cluster: Cluster) -> None:
    """S39: members that do not answer keep no result, and still fail a transaction whose range is too large."""
    leader, name = await _fill(cluster)
    node = cluster.node(name)

    def on_applied(applied: ApplyResult) -> None:
        most = max((len(payload) for _, _, payload in applied.answers), default=0)
        assert most <= ANSWER_BYTES_KEPT, f"a member made a result of {most} bytes for nobody"
        effects.on_applied(node, applied)

    node.applier.on_applied = on_applied
    half = [int(Op.RANGE), [b"k", b"k20"]]
    whole = [int(Op.RANGE), _PREFIX]
    with patch("coord.mvcc.writes.txn.REPLY_BYTES_MAX", _KEYS * 100):
        await _write(cluster, leader, Op.TXN, [[], [[int(Op.PUT), [b"z", b"1"]], half, half], []])
        await _write(cluster, leader, Op.TXN, [[], [[int(Op.PUT), [b"z", b"2"]], half, whole], []])
        await _assert_same_state(cluster)


ENTRY_SCENARIOS: Final[dict[str, Callable[[Cluster], Awaitable[None]]]] = {
    scenario.__name__: scenario for scenario in (a_member_dies_within_an_entry, a_transaction_reads_too_much)
}
