"""What the lines about taken locks and reverts say of their clients and entries."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from coord.node.node import Node
from coord.observe.events import ENTRY_FIELDS
from coord.protocol.ops import Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play
from tests.node.test_users import host

WRITES: dict[str, tuple[Op, list[Any]]] = {
    "client.lock.deleted": (Op.DELETE_RANGE, [b"report/", b"report0"]),
    "client.lease.revoked": (Op.LEASE_REVOKE, [7]),
    "client.change.made": (Op.LEASE_REVOKE, [7]),
}


@pytest.mark.parametrize(
    ("event", "holder", "writer", "said"),
    [
        *((event, "first", "second", [True]) for event in WRITES),
        ("client.lock.deleted", "first", "no id", [True]),
        ("client.lock.deleted", "first", "first", [None]),
        ("client.change.made", "first", "first", [None]),
        ("client.lock.deleted", "no id", "second", [None]),
        ("client.lease.revoked", "first", "first", []),
    ],
)
def test_ids_differ_only_if_the_node_has_compared_them(event: str, holder: str, writer: str, said: list[Any]) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        clients = {name: SimClient(node) for name in ("first", "second", "no id")}
        for name in ("first", "second"):
            clients[name].client = await clients[name].write(Op.REGISTER, [])
        await clients[holder].write(Op.LEASE_GRANT, [60, 7], number=1 * (holder != "no id"))
        await clients["no id"].put(b"report/note", b"")
        await clients[holder].write(Op.PUT, [b"report/7", b"", 7], number=2 * (holder != "no id"))
        guard = [b"report/7", node.revision] if event == "client.change.made" else None
        await clients[writer].write(*WRITES[event], number=3 * (writer != "no id"), guard=guard)
        assert [line["ids_differ"] for line in machine.log.of(event)] == said

    play(scenario, host())


def test_a_revert_that_only_overwrites_is_logged_with_its_entry_and_position() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.write(Op.REVERT, [b"c", b"d", node.revision, [[b"cfg/a", b"1"], [b"cfg/b", b"2"]]])
        (line,) = machine.log.of("client.keys.reverted")
        assert (line["keys"], line["prefix"], line["revision"]) == (2, b"cfg/", node.revision)
        entry = [line[name] for name in ENTRY_FIELDS]
        assert entry == [node.machine.applied_term, node.machine.applied_index, 0, None]
        assert not machine.log.of("client.keys.deleted")

    play(scenario, host())


@pytest.mark.parametrize(("is_known", "is_replayed"), [(True, None), (False, True)])
def test_a_write_that_this_process_does_not_remember_is_marked(is_known: bool, is_replayed: bool | None) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        audit = node.applier.audit
        known = [(("app", "", "10.0.0.1:5"), 1)] * is_known
        with patch.object(type(audit.abandoned), "writers", return_value=known):
            original = type(audit).applied
            with patch.object(type(audit), "applied", lambda *given: original(*given[:-1], None)):
                await SimClient(node).write(Op.REVERT, [b"c", b"d", node.revision, [[b"c", b"1"]]])
        assert [line["is_replayed"] for line in machine.log.of("client.keys.reverted")] == [is_replayed]

    play(scenario, host())
