"""What `if` makes of results, and of objects that were not entered."""

from __future__ import annotations

import pytest

import coord
from coord.client.admin.responses import Health
from coord.testing import Cluster

pytestmark = pytest.mark.coord_cluster(size=1)


async def lists_of(client: coord.Client) -> list[object]:
    of_keys = client.key_list(), client.disk_usage(), client.history("k"), client.diff("k", 1)
    others = client.leases_response(), client.user_list(), client.services(), client.quota_list()
    return [await call for call in (*of_keys, *others)]


async def test_an_answer_that_says_no_is_false(coord_cluster: Cluster) -> None:
    async with coord_cluster.client() as client:
        assert not await client.txn(when=[coord.version("k") == 1])
        assert not await client.range_response("k")
        assert not await client.delete_response("k")
        assert not await client.lease_time_to_live(7)
        assert not await client.auth_status()
        assert not await client.alarms()
        assert not await client.locks()
        for answer in await lists_of(client):
            assert not answer, answer
        seen = await client.put("k", b"")
        assert not await client.range_response("k", min_mod_revision=seen + 1)
        reads = [coord.op.get("k", min_mod_revision=seen + 1), coord.op.get("k", count_only=True), coord.op.get("k")]
        answer = await client.txn(when=[coord.version("k") == 0], orelse=[*reads, coord.op.txn(then=reads)])
        assert list(map(bool, [*answer.responses[:3], *answer.responses[3].responses])) == [False, True, True] * 2
    assert not Health("n1:1", False, 0.0, "no leader")


async def test_what_has_asked_nothing_is_no_condition(coord_cluster: Cluster) -> None:
    async with coord_cluster.client() as client:
        unasked: list[object] = []
        with coord.connect_sync("never-called:1") as blocking:
            for one in (client, blocking):
                session = one.session()
                unasked += [one.range("k"), one.barrier("b"), one.observe("db"), one.lock("a"), one.semaphore("a", 2)]
                unasked += [session.double_barrier("b", 2), session.register("api", "a:1")]
                unasked += [session.read_lock("a"), session.lead("a"), one.queue("q").claim(session)]
            unasked.append(blocking.range_pages("k"))
    for thing in unasked:
        with pytest.raises(TypeError, match="cannot be used as a condition"):
            bool(thing)


async def test_a_yes_is_true(coord_cluster: Cluster) -> None:
    async with (
        coord_cluster.client() as client,
        client.session() as session,
        session.lock("a"),
        session.register("api", "a:1") as registration,
        client.observe("a") as owners,
    ):
        assert await client.txn(when=[coord.version("k") == 0], then=[coord.op.put("k", b"")])
        assert await client.range_response("k", count_only=True)
        await client.user_add("ann", "")
        await client.quota_set("k", keys_max=9)
        for answer in await lists_of(client):
            assert answer, answer
        assert await client.delete_response("k")
        assert await client.lease_time_to_live(session.lease)
        assert await client.locks()
        assert registration
        assert owners
    assert Health("n1:1", True, 0.0, "")
