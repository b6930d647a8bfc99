"""Huge roles are merged in slices, and so are all watches checked when a user changes (S39)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio

from coord.errors import PermissionDenied
from coord.mvcc.auth.permissions import MergedPermissions
from coord.mvcc.auth.store import AuthStore
from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play
from tests.node.test_users import host, secure, user

COUNT = 300
REQUESTS: dict[str, Callable[[SimClient], Awaitable[Any]]] = {
    "get": lambda client: client.request(Method.RANGE, [b"p7"]),
    "put": lambda client: client.put(b"p7", b""),
    "renewal": lambda client: client.request(Method.LEASE_KEEP_ALIVE, [[5]]),
}


def calls_by_pass(node: Node, owner: type, name: str, monkeypatch: pytest.MonkeyPatch) -> Counter[int]:
    """Count the calls of a method in each pass of the loop. A slice has ten, and each takes a millisecond."""
    calls: Counter[int] = Counter()
    honest = getattr(owner, name)
    clock = node.reader.clock

    def counted(*arguments: Any) -> Any:
        calls[node.loop.passes] += 1
        return honest(*arguments)

    monkeypatch.setattr(owner, name, counted)
    monkeypatch.setattr("coord.mvcc.slicing.SLICE_WORK", 10)
    node.reader.clock = lambda: clock() + calls.total() * 1e-3
    return calls


async def with_huge_roles(node: Node) -> tuple[SimClient, SimClient]:
    """Return root and ann, who may use the keys p0 to p299 by three roles."""
    root = SimClient(node)
    await secure(root)
    for role in "abc":
        await root.write(Op.ROLE_ADD, [role])
        await root.write(Op.USER_GRANT, ["ann", role])
    await root.write_many([[0, int(Op.ROLE_GRANT), None, ["abc"[one % 3], 2, b"p%d" % one]] for one in range(COUNT)])
    return root, await user(node, "ann")


@pytest.mark.slow
@pytest.mark.parametrize("kind", REQUESTS)
def test_roles_are_merged_in_slices(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(_: SimHost, node: Node) -> None:
        _, ann = await with_huge_roles(node)
        added = calls_by_pass(node, MergedPermissions, "add", monkeypatch)
        await REQUESTS[kind](ann)
        assert added.total() >= COUNT
        assert max(added.values()) < COUNT / 3

    play(scenario, host())


def test_a_change_of_a_role_during_the_merge_takes_effect(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(_: SimHost, node: Node) -> None:
        root, ann = await with_huge_roles(node)
        monkeypatch.setattr("coord.mvcc.slicing.SLICE_WORK", 10)
        for op, arguments in ((Op.ROLE_GRANT, ["a", 2, b"new"]), (Op.ROLE_REVOKE, ["a", b"p0"])):
            node.machine.auth.merged.pop("ann", None)  # a change finishes the merge that it interrupts
            assert not any(node.machine.auth.merge_slice("ann") for _ in range(10))
            await root.write(op, arguments)
        await ann.put(b"new", b"")
        with pytest.raises(PermissionDenied):
            await ann.put(b"p0", b"")

    play(scenario, host())


def test_watches_are_checked_in_slices_and_get_no_event_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(_: SimHost, node: Node) -> None:
        root, ann = await with_huge_roles(node)
        for one in range(COUNT):
            await ann.request(Method.WATCH_CREATE, [b"p%d" % one])
        checked = calls_by_pass(node, AuthStore, "check_login", monkeypatch)
        last = b"p%d" % (COUNT - 1)
        await root.write_many([[0, int(Op.ROLE_REVOKE), None, ["c", last]], [0, int(Op.PUT), None, [last, b"secret"]]])
        await trio.sleep(0.1)
        assert (node.watches.watch_count, node.watches.events_sent) == (COUNT - 1, 0)
        assert checked.total() >= COUNT
        assert max(checked.values()) < COUNT / 3

    play(scenario, host())
