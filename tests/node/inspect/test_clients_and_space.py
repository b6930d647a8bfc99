"""One node says who is connected and what fills the store, as far as the user may know."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio
import trio.testing

from coord.codec import decode
from coord.errors import InvalidArgument
from coord.mvcc import slicing
from coord.mvcc.auth.store import ANONYMOUS
from coord.node.peers.fan_out import NO_LINK
from coord.node.reads import reader
from coord.protocol.ops import Method
from coord.server.clients.connection import Connection
from coord.testing.cluster import Cluster, open_cluster

pytestmark = pytest.mark.slow


class Asker:
    login = ANONYMOUS

    def __init__(self) -> None:
        self.replies: list[Any] = []

    def reply(self, reply: bytes) -> None:
        self.replies.append(decode(reply))

    def notify(self, notification: bytes) -> None: ...
    def flush(self) -> None: ...

    def is_slow(self) -> bool:
        return False


def play(scenario: Callable[[Cluster], Awaitable[None]], size: int = 1) -> None:
    async def main() -> None:
        async with open_cluster(size) as cluster:
            await cluster.leader()
            await scenario(cluster)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_connections_of_all_members_have_rates_watches_and_leases() -> None:
    async def scenario(cluster: Cluster) -> None:
        async with (
            cluster.client("busy", endpoints=["n1"]) as busy,
            cluster.client("calm", endpoints=["n2"]) as calm,
            calm.watch("key"),
        ):
            await calm.lease_grant(600)
            await calm.lease_revoke((await calm.lease_grant(600)).id)
            renewed = (await calm.lease_grant(600)).id
            await busy.get("key")  # a member counts only the renewals of leases that it has applied
            await busy.lease_keep_alive_once(renewed)
            for _ in range(80):
                await busy.put("other", bytes(1000))
                await trio.sleep(0.1)
            first, second = (await calm.connections()).connections
            assert (first.name, first.protocol, first.watches, first.leases) == ("busy", "coord", 0, 1)
            assert 6 < first.requests_per_s < 11
            assert 1000 < first.bytes_per_s / first.requests_per_s < 1200
            assert (second.name, second.watches, second.leases, second.behind_revisions) == ("calm", 1, 2, 0)
            cut = await calm.connections(sort="watches", limit=1)
            assert ([one.name for one in cut.connections], cut.count) == (["calm"], 2)
            with pytest.raises(InvalidArgument, match="cannot sort connections by this column: it must be one of"):
                await calm.connections(sort="colour")
            others = [name for name in cluster.names if name != second.node]
            for name in others:
                await cluster.kill(name, power=False)
            await trio.sleep(0.1)
            assert (await calm.connections()).silent == dict.fromkeys(others, NO_LINK)

    play(scenario, 3)


def test_a_reader_that_does_not_read_is_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cluster: Cluster) -> None:
        async with cluster.client("slow") as slow, cluster.client("writer") as writer, slow.watch("key"):
            monkeypatch.setattr(Connection, "is_slow", lambda connection: connection.name == "slow")
            for _ in range(20):
                await writer.put("key", b"")
            first, second = (await writer.connections(sort="behind")).connections
            assert (first.name, second.behind_revisions) == ("slow", 0)
            assert 19 <= first.behind_revisions <= 20

    play(scenario)


def test_a_user_sees_its_own_connections_and_keys() -> None:
    async def scenario(cluster: Cluster) -> None:
        async with cluster.client("setup") as setup:
            await setup.set_cluster_version()
            await setup.put_many(dict.fromkeys(["app/mine/1", "app/secret/1", "secret/1"], b""))
            await setup.role_add("app")
            await setup.role_grant("app", "read", "app/mine/", prefix=True)
            await setup.role_grant("app", "write", "secret/", prefix=True)
            for user, role in (("root", "root"), ("ann", "app")):
                await setup.user_add(user, "password")
                await setup.user_grant(user, role)
            await setup.auth_enable(insecure=True)
        async with (
            cluster.client(name="admin", user="root", password="password") as root,
            cluster.client(name="mine", user="ann", password="password") as ann,
        ):
            assert (await root.disk_usage()).total.keys == 3
            usage = await ann.disk_usage()
            assert ([(row.name, row.keys) for row in usage.rows], usage.total.keys) == ([(b"app/", 1)], 1)
            assert [(item.name, item.keys) for item in (await ann.key_list()).items] == [(b"app/", 1)]
            assert [item.name for item in (await ann.key_list(search="/1")).items] == [b"app/mine/1"]
            own = await ann.connections()
            assert ([(one.name, one.user) for one in own.connections], own.count) == ([("mine", "ann")], 1)
            assert {"root", "ann"} <= {one.user for one in (await root.connections()).connections}

    play(scenario)


def test_counts_run_one_at_a_time_hold_compaction_and_end_with_their_client(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slicing, "SLICE_WORK", 50)
    monkeypatch.setattr(reader, "TURN_BUDGET_S", 0)

    async def scenario(cluster: Cluster) -> None:
        async with cluster.client("writer") as writer:
            for _ in range(2):
                await writer.put_many({f"a/{number}": b"" for number in range(300)})
        node = cluster.node("n1")
        views = node.reader.views
        sinks = [Asker(), Asker(), Asker()]
        for sink in sinks:
            node.service.request(sink, 1, Method.DISK_USAGE, 0, [b"", 1, 0, True])
        for _ in range(4):
            node.reader.turn()
        assert len(views.open_views) == 1
        assert views.need(2)
        for sink in sinks[:2]:
            node.service.forget(sink)
        await trio.sleep(1)
        assert [len(sink.replies) for sink in sinks] == [0, 0, 1]
        assert sinks[2].replies[0][2][0][2::2] == [300, 300]
        assert not views.open_views

    play(scenario)
