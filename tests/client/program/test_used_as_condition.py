"""What `if` makes of results, and of objects that were not entered."""

from __future__ import annotations

import pytest

import coord
from coord.client.admin.responses import Health
from coord.testing import Cluster

pytestmark = pytest.mark.coord_cluster(size=1)


async def test_a_failure_warns_and_stays_true_for_a_program_that_means_not_none(coord_cluster: Cluster) -> None:
    async with coord_cluster.client() as client:
        assert await client.txn(when=[coord.version("k") == 0])
        failed = await client.txn(when=[coord.version("k") == 1])
    with pytest.warns(RuntimeWarning, match=r"`\.succeeded`") as warned:
        assert failed
    assert warned[0].filename == __file__
    assert Health("n1:1", True, 0.0, "")
    with pytest.warns(RuntimeWarning, match=r"`\.is_healthy`"):
        assert Health("n1:1", False, 0.0, "no leader")


async def test_what_could_pass_for_a_no_stays_true_and_warns(coord_cluster: Cluster) -> None:
    async with coord_cluster.client() as client:
        doubtful: list[object] = [
            await client.range_response("k"),
            await client.delete_response("k"),
            await client.lease_time_to_live(7),
            await client.auth_status(),
            await client.alarms(),
            await client.locks(),
            client.range("k"),
        ]
        with coord.connect_sync("never-called:1") as blocking:
            for one in (client, blocking):
                doubtful += [one.barrier("b"), one.observe("db")]
                doubtful += [one.session().double_barrier("b", 2), one.session().register("api", "a:1")]
    for result in doubtful:
        with pytest.warns(RuntimeWarning, match="always true") as warned:
            assert result
        assert warned[0].filename == __file__


async def test_a_yes_does_not_warn(coord_cluster: Cluster) -> None:
    async with (
        coord_cluster.client() as client,
        client.session() as session,
        session.lock("a"),
        session.register("api", "a:1") as registration,
        client.observe("a") as owners,
    ):
        await client.put("k", b"")
        assert await client.range_response("k", count_only=True)
        assert await client.delete_response("k")
        assert await client.lease_time_to_live(session.lease)
        assert await client.locks()
        assert registration
        assert owners
