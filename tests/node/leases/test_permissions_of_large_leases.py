"""A user needs permissions on all keys of a lease. The node checks many keys in slices, and a refusal only once."""

from __future__ import annotations

from collections import Counter

import pytest

from coord.errors import PermissionDenied
from coord.mvcc.slicing import slice_keys
from coord.node.node import Node
from coord.protocol.intervals import IntervalSet
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play
from tests.node.test_users import host, secure, user

KEYS = 8 * slice_keys()


async def lease_with_keys(node: Node, first: bytes) -> SimClient:
    """Return ann, who may read and write all keys of lease 5 but perhaps the first."""
    root = SimClient(node)
    await secure(root)
    await root.write(Op.ROLE_GRANT, ["app", 2, b"many/", b"many0"])
    await root.write(Op.LEASE_GRANT, [600, 5])
    keys = [first, *(b"many/%d" % number for number in range(1, KEYS))]
    for begin in range(0, KEYS, 1_000):
        await root.write_many([[0, int(Op.PUT), None, [key, b"", 5]] for key in keys[begin : begin + 1_000]])
    return await user(node, "ann")


def checked_by_pass(node: Node, monkeypatch: pytest.MonkeyPatch) -> Counter[int]:
    """Count the keys that are checked in each pass of the loop. Each takes ten microseconds."""
    checked: Counter[int] = Counter()
    contains = IntervalSet.__contains__
    clock = node.reader.clock

    def counted(union: IntervalSet, key: bytes) -> bool:
        checked[node.loop.passes] += 1
        return contains(union, key)

    monkeypatch.setattr(IntervalSet, "__contains__", counted)
    node.reader.clock = lambda: clock() + checked.total() * 1e-5
    return checked


@pytest.mark.slow
def test_a_first_renewal_checks_the_keys_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        ann = await lease_with_keys(node, b"many/0")
        checked = checked_by_pass(node, monkeypatch)
        assert await ann.request(Method.LEASE_KEEP_ALIVE, [[5]]) == [[5, 600]]
        assert checked.total() == KEYS
        assert max(checked.values()) < KEYS / 3

    play(scenario, host())


@pytest.mark.slow
@pytest.mark.parametrize("asked", [(Method.LEASE_TIME_TO_LIVE, [5, True]), (Method.LEASE_LEASES, [])], ids=str)
def test_read_permission_is_checked_in_slices(
    asked: tuple[Method, list[object]], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        ann = await lease_with_keys(node, b"app/1")
        checked = checked_by_pass(node, monkeypatch)
        await ann.request(*asked)
        assert checked.total() == KEYS
        assert max(checked.values()) < KEYS / 3
        await (await user(node, "root")).put(b"secret", b"", 5)
        with pytest.raises(PermissionDenied, match="lease 5 has keys that this user may not read"):
            await ann.request(*asked)
        assert [line["user"] for line in machine.log.of("client.read.denied")] == ["ann"]

    play(scenario, host())


@pytest.mark.slow
def test_a_refused_renewal_is_checked_once_and_again_when_the_key_has_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        ann = await lease_with_keys(node, b"secret")
        checked = checked_by_pass(node, monkeypatch)
        for _ in range(3):
            with pytest.raises(PermissionDenied):
                await ann.request(Method.LEASE_KEEP_ALIVE, [[5]])
        assert checked.total() == KEYS
        await (await user(node, "root")).write(Op.DELETE_RANGE, [b"secret"])
        assert await ann.request(Method.LEASE_KEEP_ALIVE, [[5]]) == [[5, 600]]

    play(scenario, host())
