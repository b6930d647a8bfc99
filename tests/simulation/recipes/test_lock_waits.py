"""Real clients wait for locks on simulated nodes: what that costs, and what ends it."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from coord.errors import InvalidArgument, PermissionDenied
from coord.limits import CLIENT_WINDOW
from coord.protocol.ops import Method
from coord.testing import Cluster
from simulators.nodes.scenarios.safety import play
from simulators.programs.lock_scenarios import LOCK, OPTIONS, SCENARIOS, TTL_S, WAITER, contending

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", SCENARIOS)
def test_each_scripted_scenario_passes(name: str) -> None:
    """S20, S26 and S30, with late releases and failing members."""
    play(SCENARIOS[name], **OPTIONS.get(name, {}))  # type: ignore[arg-type]


def test_a_long_wait_is_one_request_and_holds_up_no_other_write() -> None:
    """S18: an open sequence number would stop the client after a window of writes."""

    async def scenario(cluster: Cluster) -> None:
        async with contending(cluster, "first") as first, contending(cluster, WAITER) as waiter:
            await waiter.client.put_many([(b"%d" % number, b"") for number in range(CLIENT_WINDOW + 1)])
            await cluster.advance(2.0 * TTL_S)
            assert (waiter.fence, waiter.client._core.counters.retries) == (0, 0)
            first.scope.cancel()
            await cluster.advance(0.1)
            assert waiter.fence > first.fence
            counts = cluster.members["n1"].host.listener.metrics.client_requests_total
            assert (counts["put"], counts["txn"], counts["lock_wait"]) == (2 + CLIENT_WINDOW + 1, 0, 0)
            assert counts["watch_create"] == 2, "each holder watches its own key, and nothing else"

    play(scenario, size=1)


def test_the_waiters_of_a_semaphore_move_up_in_turn() -> None:
    async def scenario(cluster: Cluster) -> None:
        owners: list[int] = []
        scopes = [trio.CancelScope() for _ in range(4)]

        async def hold(number: int) -> None:
            async with cluster.client(f"c{number}") as client, client.session(TTL_S) as session:
                with scopes[number]:
                    async with session.semaphore(LOCK, 2):
                        owners.append(number)
                        await trio.sleep_forever()

        async with trio.open_nursery() as nursery:
            for number in range(4):
                nursery.start_soon(hold, number)
                await cluster.advance(0.2)
            assert cluster.node("n1").locks.load == 2
            for number, scope in enumerate(scopes):
                assert owners == [0, 1, 2, 3][: number + 2]
                scope.cancel()
                await cluster.advance(0.2)

    play(scenario, size=1)


def test_a_waiter_needs_to_read_its_rivals_for_as_long_as_it_waits() -> None:
    async def scenario(cluster: Cluster) -> None:
        async with cluster.client(user="root", password="secret") as root:
            await root.user_add("root", "secret")
            await root.user_grant("root", "root")
            await root.user_add("app", "secret")
            await root.role_add("app")
            await root.user_grant("app", "app")
            await root.role_grant("app", "readwrite", LOCK + "/", prefix=True)
            await root.auth_enable(insecure=True)

            async def forbid() -> None:
                await cluster.advance(1.0)
                await root.role_grant("app", "write", LOCK + "/", prefix=True)

            async with (
                root.session(TTL_S) as holding,
                holding.lock(LOCK),
                cluster.client(WAITER, user="app", password="secret") as client,
                client.session(TTL_S) as session,
                trio.open_nursery() as nursery,
            ):
                nursery.start_soon(forbid)
                for _ in ("while it waits", "at once"):
                    with pytest.raises(PermissionDenied):
                        await session.lock(LOCK, wait=5).__aenter__()
                    assert len([pair async for pair in root.range(LOCK, prefix=True)]) == 1

    play(scenario, size=1, founds_newest=True)


def test_a_wait_with_wrong_arguments_is_refused() -> None:
    async def scenario(cluster: Cluster) -> None:
        wrong: list[list[Any]] = [
            [b"a", 1, 0, 1],
            [b"a/1", 1, 5, 1],
            [b"a/1", 1, 0, 0],
            [b"a/1", 1, 0],
            ["a/1", 1, 0, 1],
        ]
        async with cluster.client() as client:
            for arguments in wrong:
                with pytest.raises(InvalidArgument):
                    await client._driver.call(False, Method.LOCK_WAIT, arguments)

    play(scenario, size=1)
