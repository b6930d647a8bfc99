"""Lists of locks say who holds each and since when, and leases keep their holders."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any

import pytest
import trio
import trio.testing

from coord.client.admin.locks import LockStatus
from coord.client.client import Client
from coord.errors import FenceLost, LockTimeout
from coord.node.leases import expiries
from coord.testing.cluster import Cluster, open_cluster
from simulators.nodes.upgrades.versions import set_old_version

pytestmark = pytest.mark.slow


def play(scenario: Callable[[Cluster, Client, Client], Awaitable[None]], size: int = 1, **options: Any) -> None:
    async def main() -> None:
        async with open_cluster(size, **options) as cluster:
            await cluster.leader()
            async with cluster.client("ann") as ann, cluster.client("bob") as bob:
                await ann.set_cluster_version()
                await scenario(cluster, ann, bob)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def queue(client: Client, prefix: str, ttl: int = 600) -> str:
    """Queue as etcd's clients do, and return the key."""
    lease = (await client.lease_grant(ttl)).id
    await client.put(f"{prefix}/{lease:x}", b"", lease=lease)
    return f"{prefix}/{lease:x}"


def who(lock: LockStatus) -> tuple[list[str | None], ...]:
    return tuple([one.lease.holder and one.lease.holder.name for one in some] for some in (lock.holders, lock.waiters))


def logged(cluster: Cluster, event: str) -> list[Any]:
    return [fields for member in cluster.members.values() for fields in member.host.log.of(event)]


def test_each_kind_is_listed_by_every_member_and_after_restarts() -> None:
    async def scenario(cluster: Cluster, ann: Client, bob: Client) -> None:
        for client, prefix in ((ann, "db/read"), (bob, "db/read"), (bob, "db/write"), (ann, "db/read"), (bob, "job")):
            await queue(client, prefix)
        await queue(ann, "job")
        await queue(ann, "gate/party")
        await ann.put("job/other", b"", lease=(await ann.lease_grant(600)).id)
        async with AsyncExitStack() as stack:
            for client in (ann, bob):
                session = await stack.enter_async_context(client.session(60))
                await stack.enter_async_context(session.semaphore("pool", 2))
            await stack.enter_async_context(session.register("api", "10.0.0.5:80", metadata={"zone": "a"}))
            await queue(ann, "pool")
            for name in cluster.names:
                await cluster.stop(name)
                await cluster.start(name)
            for name in cluster.names:
                async with cluster.client(endpoints=[name]) as client:
                    assert [(lock.name, lock.kind, *who(lock)) for lock in (await client.locks()).locks] == [
                        (b"db", "read_write", ["ann", "bob"], ["bob", "ann"]),
                        (b"job", "lock", ["bob"], ["ann"]),
                        (b"pool", "semaphore", ["ann", "bob"], ["ann"]),
                    ]
            assert [lock.name for lock in (await ann.locks("j")).locks] == [b"job"]
            [service] = (await ann.services()).services
            [instance] = service.instances
            assert (service.name, instance.address, instance.metadata) == (b"api", "10.0.0.5:80", {"zone": "a"})
            assert instance.lease.holder == (await ann.lease_time_to_live(instance.lease.id)).holder
            assert 0 < instance.lease.ttl_s <= 60

    play(scenario, 3)


def test_an_election_and_locks_with_the_names_of_other_recipes_are_listed_as_what_they_are() -> None:
    names = ["x/instance", "x/party", "x/read", "x/write"]

    async def scenario(cluster: Cluster, ann: Client, bob: Client) -> None:
        async with ann.session(60) as session, session.lead("boss", b"ann"), AsyncExitStack() as stack:
            for name in names:
                await stack.enter_async_context(session.lock(name))
            for name in ("boss", *names):
                await queue(bob, name)
            await ann.compact(await ann.put("other", b""))
            await cluster.stop("n1")
            await cluster.start("n1")
            locks = (await ann.locks()).locks
            assert [(lock.name.decode(), lock.kind, *who(lock)) for lock in locks] == [
                ("boss", "election", ["ann"], ["bob"]),
                *((name, "lock", ["ann"], ["bob"]) for name in names),
            ]
            own = (await ann.locks(lease=locks[0].holders[0].lease.id)).locks
            assert [lock.name for lock in own] == [lock.name for lock in locks]

    play(scenario)


def test_a_value_tells_an_election_of_an_etcd_client_from_its_lock() -> None:
    async def scenario(cluster: Cluster, ann: Client, bob: Client) -> None:
        async with cluster.client("grpc-go/1.59.0") as go, ann.session(60) as session, session.lock("own", value=b"a"):
            await go.put(await queue(go, "boss"), b"web1", ignore_lease=True)
            await queue(go, "job")
            kinds = {lock.name: lock.kind for lock in (await bob.locks()).locks}
            assert kinds == {b"boss": "election", b"job": "lock", b"own": "lock"}

    play(scenario)


@pytest.mark.parametrize("is_audited", [False, True])
def test_a_break_ends_only_the_session_that_was_shown_and_a_timeout_names_the_holder(is_audited: bool) -> None:
    async def scenario(cluster: Cluster, ann: Client, bob: Client) -> None:
        first = await queue(ann, "job")
        _ = await queue(bob, "job")
        async with bob.session() as session:
            with pytest.raises(LockTimeout, match=f"held under the key {first}; its holder is ann"):
                async with session.lock("job", wait=0):
                    pytest.fail("ann holds it")
        [shown] = (await ann.locks()).locks[0].holders
        await ann.delete(first)
        with pytest.raises(FenceLost):
            await ann.break_lock(shown)
        assert (await ann.lease_time_to_live(shown.lease.id)).ttl_s > 0
        await ann.break_lock((await ann.locks()).locks[0].holders[0])
        assert (await ann.locks()).locks == []
        changes = logged(cluster, "client.change.made")
        assert "to break the lock job/" in changes[-1]["detail"]
        assert is_audited or len(changes) == 1

    play(scenario, is_audited=is_audited)


def test_an_expiry_is_logged_with_its_holder_and_many_are_summed_up() -> None:
    async def scenario(cluster: Cluster, ann: Client, bob: Client) -> None:
        await queue(ann, "job", ttl=3)
        await queue(bob, "job", ttl=2)
        await trio.sleep(5)
        lines = logged(cluster, "lease.holder.expired")
        assert [(one["client"], one["locks"], one["awaited"]) for one in lines] == [
            ("bob", [], ["job"]),
            ("ann", ["job"], []),
        ]
        assert lines[1]["counted_from"] == "renewal"
        assert 3000 <= lines[1]["silent_ms"] < 3500
        assert 0 < logged(cluster, "lease.clock.started")[-1]["index"] < lines[1]["granted_index"]
        assert lines[1]["granted_index"] < lines[0]["granted_index"]
        async with trio.open_nursery() as nursery:
            for _ in range(50):
                nursery.start_soon(bob.lease_grant, 2)
        await trio.sleep(4)
        assert len(logged(cluster, "lease.holder.expired")) == 2 + 10
        assert sum(one["leases"] for one in logged(cluster, "lease.mass.expired")) == 40

    play(scenario)


def test_the_line_of_an_expiry_says_how_many_locks_it_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """S47."""
    monkeypatch.setattr(expiries, "EXPIRY_LOCKS_EXAMINED", 12)
    monkeypatch.setattr(expiries, "EXPIRY_CONTENDERS_EXAMINED", 20)

    async def scenario(cluster: Cluster, ann: Client, bob: Client) -> None:
        for ttl, count in ((4, 15), (60, 15), (2, 1), (6, 15)):
            lease = (await ann.lease_grant(ttl)).id
            prefix = "own" if ttl == 6 else "job"
            await ann.put_many({f"{prefix}{number}/{lease:x}": b"" for number in range(count)}, lease=lease)
        await trio.sleep(8)
        lines = logged(cluster, "lease.holder.expired")
        counts = [(len(one["locks"]), len(one["awaited"]), one["unexamined"]) for one in lines]
        assert counts == [(0, 1, None), (10, 0, 5), (12, 0, 3)]

    play(scenario)


def test_a_lower_version_forgets_holders() -> None:
    async def scenario(cluster: Cluster, ann: Client, bob: Client) -> None:
        await queue(ann, "job")
        await set_old_version(cluster.node(await cluster.leader()), 2)
        await queue(bob, "job")
        assert who((await ann.locks()).locks[0]) == ([None], [None])
        await cluster.stop("n1")
        await cluster.start("n1")
        assert who((await ann.locks()).locks[0]) == ([None], [None])

    play(scenario)


def test_a_user_sees_only_the_locks_and_holders_of_keys_that_it_may_read() -> None:
    async def scenario(cluster: Cluster, ann: Client, bob: Client) -> None:
        await queue(ann, "open/job")
        hidden = int((await queue(ann, "secret/job")).rpartition("/")[2], 16)
        for name in ("root", "eve"):
            await ann.user_add(name, "password")
            await ann.role_add(name)
            await ann.user_grant(name, name)
        await ann.role_grant("eve", "readwrite", "open/", prefix=True)
        await ann.auth_enable(insecure=True)
        async with cluster.client("tool", user="eve", password="password") as eve:
            own = int((await queue(eve, "open/job")).rpartition("/")[2], 16)
            assert [lock.name for lock in (await eve.locks()).locks] == [b"open/job"]
            assert (await eve.locks(lease=hidden)).locks == []
            assert (await eve.lease_time_to_live(hidden)).holder is None
            holder = (await eve.lease_time_to_live(own)).holder
            assert holder is not None
            assert (holder.name, holder.user) == ("tool", "eve")

    play(scenario)


def test_a_waiter_holds_since_the_release_also_after_a_compaction_and_a_restart() -> None:
    async def scenario(cluster: Cluster, ann: Client, bob: Client) -> None:
        async def ages_s() -> list[int]:
            response = await ann.locks()
            [lock] = response.locks
            return [round((response.now_ms - one.since_ms) / 10_000) * 10 for one in (*lock.holders, *lock.waiters)]

        first = await queue(ann, "job")
        _ = await queue(bob, "job")
        _ = await queue(ann, "job")
        await trio.sleep(20)
        await ann.delete(first)
        await trio.sleep(10)
        assert await ages_s() == [10, 30]
        await ann.compact(await ann.put("other", b""))
        await cluster.stop("n1")
        await cluster.start("n1")
        assert await ages_s() == [10, 30]

    play(scenario)


def test_a_client_of_etcd_waits_for_older_keys_below_its_name_and_one_of_coord_does_not() -> None:
    async def scenario(cluster: Cluster, ann: Client, bob: Client) -> None:
        async def states() -> dict[bytes, object]:
            locks = (await ann.locks()).locks
            assert all((len(one.holders), len(one.waiters)) == (one.holder_count, one.waiter_count) for one in locks)
            return {one.name: (one.holder_count, *[(w.behind, w.may_hold) for w in one.waiters]) for one in locks}

        await ann.put_many({"own/data": b"", "raw/data": b""})
        async with cluster.client("grpc-go/1.59.0") as go, ann.session(60) as session, session.lock("own"):
            inner, _, reader, _ = [await queue(go, name) for name in ("job/a", "job", "db/read", "db/read")]
            await queue(bob, "raw")
            await ann.put_many({f"job/0{number}": b"" for number in range(3000)}, fence=False)
            for _ in range(2):
                assert await states() == {
                    b"db": (1, (reader.encode(), False)),
                    b"job": (0, (inner.encode(), False)),
                    b"job/a": (1,),
                    b"own": (1,),
                    b"raw": (0, (b"raw/data", True)),
                }
                await ann.compact(await ann.put("other", b""))
            await ann.delete(inner)
            assert (await states())[b"job"] == (1,)

    play(scenario, 3)


def test_the_expiry_of_a_waiter_behind_a_nested_lock_names_no_lost_lock() -> None:
    async def scenario(cluster: Cluster, ann: Client, bob: Client) -> None:
        async with cluster.client("grpc-go/1.59.0") as go:
            await queue(go, "job/a")
            await queue(go, "job", ttl=2)
        await trio.sleep(5)
        [line] = logged(cluster, "lease.holder.expired")
        assert not line["locks"]

    play(scenario)


@pytest.mark.parametrize("is_taken", [True, False])
def test_an_expiry_is_logged_with_the_effect_of_a_write_that_was_just_ahead_of_it(is_taken: bool) -> None:
    async def scenario(cluster: Cluster, ann: Client, _: Client) -> None:
        leader = await cluster.leader()
        lease = (await ann.lease_grant(3)).id
        key = f"late/{lease:x}"
        if not is_taken:
            await ann.put(key, b"", lease=lease)
        node = cluster.node(leader)
        await trio.sleep(2.5)
        # The write is committed before the lease is due, and applied only after the expiry has been proposed.
        node.applier.is_held = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: ann.put(key, b"", lease=lease) if is_taken else ann.delete(key))
            await trio.sleep(0.2)
            node.leases._overdue[lease] = 0.0
            node.leases.expire(0.0)
            node.applier.is_held = False
            node.loop.wake()
        await trio.sleep(0.1)
        assert [(one["locks"], one["keys"]) for one in logged(cluster, "lease.holder.expired")] == [
            (["late"], 1) if is_taken else ([], 0)
        ]

    play(scenario)
