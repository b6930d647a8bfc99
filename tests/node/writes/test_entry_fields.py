"""Each line about a write names its entry and its position there, by which `coord explain` knows a repeat."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from coord.errors import PermissionDenied
from coord.limits import LARGE_DELETE_KEYS
from coord.mvcc.auth.store import Login
from coord.node.node import Node
from coord.node.writes.audit import Audit
from coord.observe.events import ENTRY_FIELDS
from coord.protocol.ops import Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.cluster_rig import until
from tests.node.conftest import play
from tests.node.test_users import audited, host, secure, user

CHANGE = "client.change.made"


def entries(machine: SimHost, event: str) -> list[tuple[Any, ...]]:
    return [tuple(line[name] for name in ENTRY_FIELDS) for line in machine.log.of(event)]


def newest(node: Node, position: int = 0) -> tuple[Any, ...]:
    return node.machine.applied_term, node.machine.applied_index, position, None


def test_the_writes_of_one_entry_have_their_positions() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        writes = [(Op.PUT, [b"a", b""]), (Op.TXN, [[], [], []]), (Op.DELETE_RANGE, [b"a", b"b"])]
        await SimClient(node).write_many([[0, int(op), None, arguments] for op, arguments in writes])
        assert entries(machine, CHANGE) == [newest(node, position) for position in range(3)]
        assert entries(machine, "client.keys.deleted") == [newest(node, 2)]
        assert [line["no_key_changed"] for line in machine.log.of(CHANGE)] == [None, True, None]

    play(scenario, audited())


def test_a_denied_write_has_its_entry() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        with pytest.raises(PermissionDenied):
            await (await user(node, "ann")).put(b"secret", b"")
        assert entries(machine, "client.write.denied") == entries(machine, CHANGE)[-1:] == [newest(node)]

    play(scenario, audited())


@pytest.mark.slow
@pytest.mark.parametrize("is_broken", [True, False])
def test_the_end_of_a_lease_with_many_keys_has_its_entry(is_broken: bool) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.write(Op.LEASE_GRANT, [2, 7])
        await client.write_many([[0, int(Op.PUT), None, [b"k%d" % one, b"", 7]] for one in range(LARGE_DELETE_KEYS)])
        await client.put(b"a/7", b"", 7)
        before = len(entries(machine, CHANGE))
        if is_broken:
            await client.write(Op.LEASE_REVOKE, [7], guard=[b"a/7", node.revision])
        await until(lambda: node.machine.get(b"a/7") is None, within_s=20)
        assert set(entries(machine, CHANGE)[before:]) == set(entries(machine, "client.keys.deleted")) == {newest(node)}

    play(scenario, audited())


def test_a_revert_has_the_prefix_of_all_its_keys_and_no_other_write_is_one() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.put(b"cfg/a1", b"")
        await client.write(Op.REVERT, [b"c", b"d", node.revision, [[b"cfg/", b""], [b"cfg/a1"], [b"cfg/a2", b""]]])
        await client.write(Op.DELETE_RANGE, [b"c", b"d"])
        assert machine.log.of("client.keys.deleted")[-1]["revision"] == node.revision
        assert [(line["keys"], line["prefix"]) for line in machine.log.of("client.keys.reverted")] == [(3, b"cfg/")]

    play(scenario, host())


@pytest.mark.parametrize(("name", "address"), [("tool", "10.0.0.7"), ("", "")])
def test_a_revert_names_its_client_as_far_as_it_is_known(name: str, address: str) -> None:
    class Named(SimClient):
        program = name

    async def scenario(machine: SimHost, node: Node) -> None:
        await Named(node, login=Login(address=address)).write(Op.REVERT, [b"c", b"d", node.revision, [[b"c", b""]]])
        (line,) = machine.log.of("client.keys.reverted")
        assert (line["client"], line["peer"]) == (name or None, address or None)

    play(scenario, host())


def test_an_expiry_in_the_last_entry_that_is_replayed_is_marked() -> None:
    original = Audit.applied

    def as_last_replayed(audit: Audit, applied: Any, *rest: Any) -> Any:
        audit.replay_to = applied.index
        return original(audit, applied, *rest)

    async def scenario(machine: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.write(Op.LEASE_GRANT, [2, 7])
        await client.put(b"a/7", b"", 7)
        with patch.object(Audit, "applied", as_last_replayed):
            await until(lambda: node.machine.get(b"a/7") is None, within_s=20)
        assert machine.log.of(CHANGE)[-1]["is_replayed"]

    play(scenario, audited())
