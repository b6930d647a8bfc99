"""The lease of a session that is closed during an outage is revoked when the cluster is back."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

import pytest
import trio
from attrs import define, field

from coord.client.client import Client
from coord.client.driver import CLEANUP_TIMEOUT_S_MIN
from coord.client.recipes.lease import revocations
from coord.errors import ApiError, ConnectionFailed, PermissionDenied
from tests.client.fake_node import FakeNode
from tests.client.trio_fakes import Network, a_client, run

NAME = "n1:1"
TTL_S = 10
RECONNECT_S = 4


@define
class Node(FakeNode):
    """A node whose leases never expire. It records each attempt to revoke one, and answers it with `error`."""

    error: ApiError | None = None
    asked: list[int] = field(factory=list)

    def revoke(self, lease: int) -> None:
        self.asked.append(lease)
        if self.error is not None:
            raise self.error
        super().revoke(lease)


def play(scenario: Callable[[Network, Node, Client], Awaitable[None]]) -> None:
    async def test(nursery: trio.Nursery) -> None:
        node = Node()
        network = Network(nursery, {NAME: node})
        async with a_client(network, clock=trio.current_time) as client:
            await scenario(network, node, client)

    run(test)


async def end_outage(network: Network) -> None:
    await trio.sleep(3 * TTL_S)
    network.down.clear()
    await trio.sleep(RECONNECT_S)


@pytest.mark.parametrize("open_s", [0, 2 * TTL_S])
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_lease_is_revoked_later_and_closing_does_not_wait(open_s: int, is_cancelled: bool) -> None:
    async def scenario(network: Network, node: Node, client: Client) -> None:
        with trio.CancelScope() as scope:
            async with client.session(TTL_S):
                network.cut(NAME)
                await trio.sleep(open_s)
                began = trio.current_time()
                if is_cancelled:
                    scope.cancel()
        assert trio.current_time() - began == pytest.approx(CLEANUP_TIMEOUT_S_MIN)
        assert node.leases
        await end_outage(network)
        assert not node.leases

    play(scenario)


def test_closing_the_client_does_not_wait_for_the_lease() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = Network(nursery, {NAME: (node := Node())})
        async with a_client(network, clock=trio.current_time) as client:
            async with client.session(TTL_S):
                network.cut(NAME)
            began = trio.current_time()
        assert trio.current_time() == began
        await end_outage(network)
        assert not node.asked

    run(test)


@pytest.mark.parametrize("has_outage", [False, True])
def test_no_other_error_is_retried(has_outage: bool) -> None:
    async def scenario(network: Network, node: Node, client: Client) -> None:
        node.error = PermissionDenied("no")
        async with client.session(TTL_S):
            if has_outage:
                network.cut(NAME)
        await end_outage(network)
        assert len(node.asked) == 1

    play(scenario)


def test_a_session_that_was_never_granted_leaves_no_work() -> None:
    async def scenario(network: Network, node: Node, client: Client) -> None:
        network.cut(NAME)
        session = client.session(TTL_S)
        with pytest.raises(ConnectionFailed):
            await session.__aenter__()
        await session.close()
        await end_outage(network)
        assert not node.asked

    play(scenario)


def test_another_cluster_keeps_its_lease_with_the_same_id() -> None:
    async def scenario(network: Network, node: Node, client: Client) -> None:
        async with client.session(TTL_S) as session:
            network.cut(NAME)
        network.nodes[NAME] = other = Node(cluster_id=0xBAD, leases={session.lease: TTL_S})
        await end_outage(network)
        assert not other.asked

    play(scenario)


def test_the_leases_and_the_calls_for_them_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(revocations, "LEASES_MAX", 5)
    monkeypatch.setattr(revocations, "CALLS_MAX", 2)

    async def scenario(network: Network, node: Node, client: Client) -> None:
        async with AsyncExitStack() as stack:
            for _ in range(7):
                await stack.enter_async_context(client.session(TTL_S))
            network.cut(NAME)
        await trio.sleep(0.1)
        assert len([call for call in client._core._open_calls() if call.is_write]) <= 2
        await end_outage(network)
        assert len(node.leases) == 2

    play(scenario)


def test_the_lost_leases_of_a_running_instance_are_kept() -> None:
    """S28: their keys keep the instance listed until it has registered again."""

    async def scenario(network: Network, node: Node, client: Client) -> None:
        async with client.session(TTL_S) as session, session.register("api", "here") as registration:
            for _ in range(2):  # the second outage ends a session that the registration has opened
                network.cut(NAME)
                await trio.sleep(2 * TTL_S)
                await session.close()
                await end_outage(network)
                await registration.wait_registered()
            assert not node.asked
            network.cut(NAME)
        await end_outage(network)
        assert len(node.asked) == 2, "the program's session and the last replacement"

    play(scenario)
