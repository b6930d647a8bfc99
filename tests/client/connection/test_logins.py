"""coord's clients give their password once, and a token after that."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, nullcontext
from typing import Any

import bcrypt
import pytest
import trio

from coord.client import requests
from coord.client.client import Client
from coord.errors import Unauthenticated
from coord.protocol.ops import Op
from coord.testing.cluster import Cluster, open_cluster
from coord.testing.deterministic import run_seeded
from tests.node.cluster_rig import until

CLIENTS = 10


def hashed(password: str) -> str:
    """Return a hash that takes a millisecond."""
    return bcrypt.hashpw(password.encode(), bcrypt.gensalt(4)).decode()


def play(scenario: Callable[[Cluster, Client], Awaitable[None]], **options: Any) -> None:
    """Play a scenario in a cluster of many users with the password `old`. The client is root's."""

    async def main() -> None:
        async with open_cluster(3, seed=1, founds_newest=True, **options) as cluster:
            async with cluster.client("admin") as anonymous:
                await until(lambda: all(cluster.node(name).machine.version > 1 for name in cluster.names))
                for name in ("root", *map(str, range(CLIENTS))):
                    await anonymous._driver.send(requests.auth_change(Op.USER_ADD, name, hashed("old")), None)
                await anonymous.role_add("all")
                await anonymous.role_grant("all", "readwrite", "", prefix=True)
                for name in map(str, range(CLIENTS)):
                    await anonymous.user_grant(name, "all")
                await anonymous.user_grant("root", "root")
                await anonymous.auth_enable(insecure=True)
            async with cluster.client("admin", user="root", password="old") as root:
                await scenario(cluster, root)

    run_seeded(1, main)


def hashes(cluster: Cluster) -> int:
    return sum(cluster.node(name).logins.hashes for name in cluster.names)


async def put_by_all(clients: list[Client]) -> None:
    async with trio.open_nursery() as nursery:
        for client in clients:
            nursery.start_soon(client.put, "k", b"x")


@pytest.mark.slow
def test_a_node_that_restarts_hashes_no_password_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.client.connection.reconnect.TOKEN_TTL_S_DEFAULT", 20.0)
    monkeypatch.setattr("coord.node.clients.logins._CLOCK_SKEW_S", 0.0)

    async def scenario(cluster: Cluster, root: Client) -> None:
        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(cluster.client("c", user=str(one), password="old"))
                for one in range(CLIENTS)
            ]
            await put_by_all(clients)
            assert hashes(cluster) <= CLIENTS + 1, "the second connection of each client comes with a token"
            # The first tokens have expired by then.
            await cluster.advance(30.0)
            for name in cluster.names:
                await cluster.kill(name)
                await cluster.start(name)
                await cluster.leader()
                await put_by_all(clients)
            assert hashes(cluster) == 0

    play(scenario, token_life_s=20.0)


@pytest.mark.slow
def test_a_client_whose_password_was_set_again_logs_in_again() -> None:
    async def scenario(cluster: Cluster, root: Client) -> None:
        async with cluster.client("c", user="1", password="old") as client:
            await client.put("k", b"1")
            await root._driver.send(requests.auth_change(Op.USER_PASSWORD, "1", hashed("old")), None)
            # A member that has not applied the change would still take the old token.
            await cluster.advance(2.0)
            # The token was refused while no call was under way.
            for name in cluster.names:
                await cluster.kill(name)
                await cluster.start(name)
                await cluster.leader()
            await client.put("k", b"2")
            await root._driver.send(requests.auth_change(Op.USER_PASSWORD, "1", hashed("new")), None)
            with pytest.raises(Unauthenticated):
                await client.put("k", b"3")

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("password", ["old", "new"])
def test_a_call_waits_for_a_login_that_takes_seconds(password: str) -> None:
    async def scenario(cluster: Cluster, root: Client) -> None:
        async with cluster.client("c", user="1", password="old") as client:
            await client.put("k", b"1")
            await root._driver.send(requests.auth_change(Op.USER_PASSWORD, "1", hashed(password)), None)
            await cluster.advance(1.0)
            for name in cluster.names:
                worker = cluster.node(name).logins.throttle.worker
                worker.delay_s_min = worker.delay_s_max = 1.5
            began = trio.current_time()
            before = hashes(cluster)
            with nullcontext() if password == "old" else pytest.raises(Unauthenticated):
                await client.put("k", b"2", timeout=20)
            assert 1.5 < trio.current_time() - began < 5
            assert hashes(cluster) == before + 1

    play(scenario)
