"""Users are added, changed and deleted while clients run. Clients that follow the manual notice nothing."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import bcrypt
import pytest
import trio

from coord.client import requests
from coord.client.client import Client
from coord.errors import PermissionDenied
from coord.protocol.ops import OldPassword, Op
from coord.testing.cluster import Cluster, open_cluster
from coord.testing.deterministic import run_seeded
from tests.node.cluster_rig import until

pytestmark = pytest.mark.slow


def hashed(password: str) -> str:
    """Return a hash that takes a millisecond."""
    return bcrypt.hashpw(password.encode(), bcrypt.gensalt(4)).decode()


async def set_password(root: Client, name: str, password: str, *old: OldPassword) -> None:
    await root._driver.send(
        requests.auth_change(Op.USER_PASSWORD, name, hashed(password) if password else "", *map(int, old)), None
    )


def play(scenario: Callable[[Cluster, Client], Awaitable[None]]) -> None:
    """Play a scenario in a cluster with the users root, ann and bob, whose password is `old`. Authentication is off."""

    async def main() -> None:
        async with open_cluster(3, seed=1, founds_newest=True) as cluster:
            async with cluster.client("setup") as anonymous:
                await until(lambda: all(cluster.node(name).machine.version > 1 for name in cluster.names))
                await anonymous.role_add("app")
                await anonymous.role_grant("app", "readwrite", "app/", prefix=True)
                for name, role in (("root", "root"), ("ann", "app"), ("bob", "app")):
                    await anonymous._driver.send(requests.auth_change(Op.USER_ADD, name, hashed("old")), None)
                    await anonymous.user_grant(name, role)
            async with cluster.client("admin", user="root", password="old") as root:
                await scenario(cluster, root)

    run_seeded(1, main)


class Load:
    """Counts up in a key, and watches that count. Any error ends the test."""

    def __init__(self, client: Client, key: str) -> None:
        self.client = client
        self.key = key
        self.written = 0
        self.seen: list[int] = []
        self.watches = trio.Event()

    async def write(self) -> None:
        await self.watches.wait()
        while True:
            await self.client.put(self.key, str(self.written + 1).encode())
            self.written += 1

    async def watch(self) -> None:
        async with self.client.watch(self.key) as watch:
            self.watches.set()
            async for batch in watch:
                self.seen += [int(event.kv.value) for event in batch.events]

    async def go_on(self, count: int = 20) -> None:
        """Wait until this many more writes are made and seen."""
        wanted = self.written + count
        await until(lambda: len(self.seen) >= wanted, within_s=60)
        assert self.seen == list(range(1, len(self.seen) + 1)), "an event is missing"


def test_clients_write_and_watch_while_authentication_is_enabled_and_members_restart() -> None:
    async def scenario(cluster: Cluster, root: Client) -> None:
        async with (
            cluster.client("a", user="ann", password="old") as ann,
            cluster.client("b", user="bob", password="old") as bob,
            trio.open_nursery() as nursery,
        ):
            loads = [Load(ann, "app/ann"), Load(bob, "app/bob")]
            for load in loads:
                nursery.start_soon(load.write)
                nursery.start_soon(load.watch)

            async def all_go_on() -> None:
                for load in loads:
                    await load.go_on()

            await all_go_on()
            await root.auth_enable(insecure=True)
            await all_go_on()
            with pytest.raises(PermissionDenied):
                await ann.put("other", b"x")
            for name in cluster.names:
                await cluster.kill(name)
                await cluster.start(name)
                await cluster.leader()
                await all_go_on()
            await root.auth_disable()
            await all_go_on()
            nursery.cancel_scope.cancel()

    play(scenario)


def test_clients_with_the_old_password_work_until_it_is_revoked() -> None:
    async def scenario(cluster: Cluster, root: Client) -> None:
        await root.auth_enable(insecure=True)
        async with trio.open_nursery() as nursery, cluster.client("1", user="bob", password="old") as first:
            load = Load(first, "app/bob")
            nursery.start_soon(load.write)
            nursery.start_soon(load.watch)
            await load.go_on()
            await set_password(root, "bob", "new", OldPassword.STAYS)
            await load.go_on()
            async with cluster.client("2", user="bob", password="new") as second:
                other = Load(second, "app/2")
                nursery.start_soon(other.write)
                nursery.start_soon(other.watch)
                await load.go_on()
                await other.go_on()
                nursery.cancel_scope.cancel()
        async with trio.open_nursery() as nursery, cluster.client("2", user="bob", password="new") as second:
            load = Load(second, "app/3")
            nursery.start_soon(load.write)
            nursery.start_soon(load.watch)
            await load.go_on()
            await set_password(root, "bob", "", OldPassword.ENDS_ALONE)
            await load.go_on()
            nursery.cancel_scope.cancel()

    play(scenario)


def test_leases_expire_in_time_regardless_of_authentication() -> None:
    """etcd's leases never ended when the login of the member that ends them had run out."""

    async def scenario(cluster: Cluster, root: Client) -> None:
        async def is_gone(key: str) -> bool:
            return (await root.get(key)) is None

        async with cluster.client("a", user="ann", password="old") as ann:

            async def grant(key: str) -> None:
                lease = await ann.lease_grant(10)
                await ann.put(key, b"x", lease=lease.id)

            await grant("app/before")
            await root.auth_enable(insecure=True)
            await grant("app/while")
            await set_password(root, "ann", "new")
            await root.user_delete("bob")
            await cluster.advance(5)
            assert not await is_gone("app/while")
            await root.auth_disable()
            await cluster.advance(10)
            for key in ("app/before", "app/while"):
                assert await is_gone(key), key

    play(scenario)
