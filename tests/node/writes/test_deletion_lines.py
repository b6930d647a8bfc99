"""What the lines about taken locks say of the clients' ids."""

from __future__ import annotations

from typing import Any

import pytest

from coord.node.node import Node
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
