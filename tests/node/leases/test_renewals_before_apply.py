"""A renewal does not wait for apply, unless a committed entry may change its answer (S22)."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from coord.errors import ApiError
from coord.node.leases.lessor import Stalls
from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play
from tests.node.test_users import HASH, host, secure, user

LEASE = 7
OTHER = 8
NEW = 9


async def renewed(client: SimClient, lease: int) -> int | str:
    try:
        ((_, ttl_s),) = await client.request(Method.LEASE_KEEP_ALIVE, [[lease]], timeout_ms=300)
    except ApiError as error:
        return "waits" if "timed out" in error.text else "refused"
    return int(ttl_s)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("writer", "write", "lease", "before", "after"),
    [
        ("root", [Op.DELETE_RANGE, b"a", b"z"], LEASE, 60, 60),
        ("root", [Op.LEASE_REVOKE, OTHER], LEASE, 60, 60),
        ("root", [Op.LEASE_REVOKE, LEASE], LEASE, "waits", 0),
        ("root", [Op.LEASE_GRANT, 30, NEW], LEASE, 60, 60),
        ("root", [Op.LEASE_GRANT, 30, NEW], NEW, "waits", 30),
        ("root", [Op.PUT, b"k", b"v"], NEW, 0, 0),
        ("ann", [Op.PUT, b"app/ann", b"v", LEASE], LEASE, 60, 60),
        ("root", [Op.TXN, [], [[Op.PUT, [b"secret", b"v", LEASE]]], []], LEASE, "waits", "refused"),
        ("root", [Op.DELETE_RANGE, b"roots"], OTHER, "waits", 60),
        ("root", [Op.USER_ADD, "bob", HASH], LEASE, 60, 60),
        ("root", [Op.USER_REVOKE, "ann", "app"], LEASE, "waits", "refused"),
        ("root", [Op.USER_DELETE, "ann"], LEASE, "waits", "refused"),
        ("root", [Op.ROLE_REVOKE, "app", b"app/ann"], LEASE, "waits", "refused"),
        ("root", [Op.ROLE_GRANT, "app", 0, b"app/ann"], LEASE, "waits", "refused"),
        ("root", [Op.ROLE_DELETE, "app"], LEASE, "waits", "refused"),
        ("root", [Op.ROLE_DELETE, "unused"], LEASE, 60, 60),
    ],
)
def test_a_renewal_waits_only_for_entries_that_affect_its_lease(
    writer: str, write: list[Any], lease: int, before: int | str, after: int | str
) -> None:
    async def scenario(_: SimHost, node: Node) -> None:
        root = SimClient(node)
        await secure(root)
        await root.write(Op.ROLE_ADD, ["unused"])
        for one, key in ((LEASE, b"app/ann"), (OTHER, b"roots")):
            await root.write(Op.LEASE_GRANT, [60, one])
            await root.put(key, b"v", one)
        ann = await user(node, "ann")
        node.applier.is_held = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon((ann if writer == "ann" else root).write, write[0], write[1:])
            await trio.sleep(0.1)
            assert await renewed(ann, lease) == before
            node.applier.is_held = False
            node.loop.wake()
        assert await renewed(ann, lease) == after

    play(scenario, host())


def test_an_anonymous_client_renews_nothing_once_auth_enable_is_committed() -> None:
    async def scenario(_: SimHost, node: Node) -> None:
        root = SimClient(node)
        await secure(root)
        await root.write(Op.AUTH_DISABLE, [])
        await root.write(Op.LEASE_GRANT, [60, LEASE])
        node.applier.is_held = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(root.write, Op.AUTH_ENABLE, [True])
            await trio.sleep(0.1)
            assert await renewed(SimClient(node), LEASE) == "waits"
            nursery.cancel_scope.cancel()

    play(scenario, host())


def test_a_transaction_is_scanned_only_if_authentication_may_be_enabled_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    visited: list[Any] = []
    monkeypatch.setattr("coord.node.leases.lookahead.leased", lambda op, arguments: visited.append(arguments) or ())

    async def scenario(_: SimHost, node: Node) -> None:
        root = SimClient(node)
        await secure(root)
        await root.write(Op.AUTH_DISABLE, [])
        await root.write(Op.LEASE_GRANT, [60, LEASE])
        node.applier.is_held = True
        before, after = ([[], [[int(Op.PUT), [key, b"", LEASE]]], []] for key in (b"before", b"after"))
        writes = [[0, int(Op.TXN), None, before], [0, int(Op.AUTH_ENABLE), None, [True]], [0, int(Op.TXN), None, after]]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(root.write_many, writes)
            await trio.sleep(0.1)
            await renewed(root, LEASE)
            assert visited == [after]
            nursery.cancel_scope.cancel()

    play(scenario, host())


def test_leases_are_renewed_between_the_slices_of_a_revoke(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(_: SimHost, node: Node) -> None:
        client = SimClient(node)
        for lease in (LEASE, OTHER):
            await client.write(Op.LEASE_GRANT, [60, lease])
        await client.write_many([[0, int(Op.PUT), None, [b"%d" % key, b"v", OTHER]] for key in range(300)])
        monkeypatch.setattr("coord.mvcc.slicing.SLICE_WORK", 3)
        monkeypatch.setattr("coord.node.writes.applier.TURN_BUDGET_S", 0.0)
        node.applier.is_held = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.write, Op.LEASE_REVOKE, [OTHER])
            await trio.sleep(0.1)
            node.applier.is_held = False
            node.loop.wake()
            assert await renewed(client, LEASE) == 60
            assert await client.request(Method.LEASE_KEEP_ALIVE, [[OTHER, LEASE]]) == [[LEASE, 60]]
            assert (node.machine.is_applying, node.machine.lease_ttl(OTHER)) == (True, 60)
            assert await renewed(client, OTHER) == 0

    play(scenario)


def test_a_lease_gains_its_longest_stall_and_at_most_one_ttl_more() -> None:
    stalls = Stalls()
    stalls.add(60)
    renewed_at = stalls.total_s
    assert stalls.credit_s(renewed_at, 3) == 0
    for length_s in (0.5, 2, 0.5):
        stalls.add(length_s)
    assert stalls.credit_s(renewed_at, 3) == 3
    for _ in range(1000):
        stalls.add(0.5)
    assert [stalls.credit_s(since, 3) for since in (0, renewed_at, renewed_at + 3)] == [63, 5, 3.5]
