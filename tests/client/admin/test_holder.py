"""`holder` says who has exactly one lock, and gives None only if that lock is free."""

from __future__ import annotations

import pytest
import trio

import coord
from coord.client.admin import locks as admin
from coord.errors import ConnectionFailed, PermissionDenied, Unavailable
from coord.testing.local_node import local_node
from tests.node.locks.test_lists import play, queue

pytestmark = pytest.mark.slow


async def name_of_holder(client, name):
    found = await client.holder(name)
    return found and found.lease.holder.name


@pytest.mark.parametrize(
    "take",
    [
        pytest.param(lambda session: session.lock("job"), id="lock"),
        pytest.param(lambda session: session.write_lock("job"), id="write lock"),
        pytest.param(lambda session: session.read_lock("job"), id="read lock"),
        pytest.param(lambda session: session.semaphore("job", 2), id="semaphore"),
        pytest.param(lambda session: session.lead("job", b""), id="election"),
    ],
)
def test_the_oldest_contender_of_each_kind_is_the_holder(take):
    async def scenario(cluster, ann, bob):
        async def follow():
            async with bob.session(60) as session, take(session):
                await trio.sleep_forever()

        assert await bob.holder("job") is None
        async with trio.open_nursery() as nursery, ann.session(60) as session:
            async with take(session) as lock:
                nursery.start_soon(follow)
                await trio.sleep(1)
                found = await bob.holder(b"job")
                assert (found.lease.holder.name, found.fence) == ("ann", lock.fence)
                assert found.since_ms
            assert await name_of_holder(ann, "job") == "bob"
            nursery.cancel_scope.cancel()
        assert await ann.holder("job") is None

    play(scenario)


@pytest.mark.parametrize("first", ["job", "job/write"])
def test_of_a_plain_and_a_read_write_lock_of_one_name_the_older_one_counts(first):
    async def scenario(cluster, ann, bob):
        await queue(ann, first)
        await queue(bob, "job/write" if first == "job" else "job")
        assert await name_of_holder(bob, "job") == "ann"

    play(scenario)


def test_older_neighbours_neither_answer_nor_hide_the_holder():
    async def scenario(cluster, ann, bob):
        for name in ("job", "job/10", "job/1-x", "job/1/sub"):
            await queue(bob, name)
        assert await ann.holder("job/1") is None
        async with ann.session(60) as session, session.lock("job/1"):
            assert await name_of_holder(bob, "job/1") == "ann"
        # The node cannot tell which rule a plain put follows, and lists this contender as a waiter.
        await queue(ann, "job/1")
        assert not (await bob.locks("job/1")).locks[0].holders
        assert await name_of_holder(bob, "job/1") == "ann"

    play(scenario)


def test_thousands_of_neighbours_are_not_listed(monkeypatch):
    async def scenario(cluster, ann, bob):
        lease = (await bob.lease_grant(600)).id
        names = [f"job/1{joint}{number}" for joint in ("", "-", "/") for number in range(3000)]
        for begin in range(0, len(names), 100):
            await bob.put_many({f"{name}/{lease:x}": bytes(100) for name in names[begin : begin + 100]}, lease=lease)
        assert (await ann.locks("job/1")).more
        listed = []
        decode = admin._requests
        monkeypatch.setattr(admin, "_requests", lambda rows: listed.extend(rows) or decode(rows))
        assert await ann.holder("job/1") is None
        async with ann.session(60) as session, session.write_lock("job/1"):
            assert await name_of_holder(bob, "job/1") == "ann"
        assert len(listed) <= 4

    play(scenario)


def test_a_namespace_has_its_own_holders():
    async def scenario(cluster, ann, bob):
        await queue(ann, "job")
        async with cluster.client("shop", namespace="shop/") as shop:
            assert await shop.holder("job") is None
            key = await queue(shop, "job")
            found = await shop.holder("job")
            assert found.key == key.encode()
            await shop.break_lock(found)
            assert await shop.holder("job") is None
        assert await name_of_holder(bob, "job") == "ann"

    play(scenario)


def test_a_user_learns_the_holders_of_its_prefix_and_is_refused_elsewhere():
    async def scenario(cluster, ann, bob):
        await queue(ann, "open/job")
        await queue(ann, "secret/job")
        for name in ("root", "eve"):
            await ann.user_add(name, "password")
            await ann.role_add(name)
            await ann.user_grant(name, name)
        await ann.role_grant("eve", "read", "open/", prefix=True)
        await ann.auth_enable(insecure=True)
        async with cluster.client("tool", user="eve", password="password") as eve:
            assert await name_of_holder(eve, "open/job") == "ann"
            assert await eve.holder("open/free") is None
            for name in ("secret/job", "secret/free"):
                with pytest.raises(PermissionDenied):
                    await eve.holder(name)

    play(scenario)


@pytest.mark.parametrize("survivors", [0, 1])
def test_an_outage_raises_within_the_timeout(survivors):
    async def scenario(cluster, ann, bob):
        await queue(ann, "job")
        for name in cluster.names[survivors:]:
            await cluster.kill(name)
        for name in ("job", "free"):
            with trio.fail_after(2.1), pytest.raises(Unavailable if survivors else ConnectionFailed):
                await bob.holder(name, timeout=2)

    play(scenario, 3)


def test_the_blocking_client_finds_the_holder():
    with local_node() as endpoint, coord.connect_sync(endpoint, name="ann") as client:
        with client.lock("job") as lock:
            found = client.holder("job")
            assert (found.lease.holder.name, found.fence) == ("ann", lock.fence)
        assert client.holder("job") is None
        with pytest.raises(TypeError, match="name must be str or bytes"):
            client.holder(7)
