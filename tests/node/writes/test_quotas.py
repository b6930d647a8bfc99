"""Quotas on whole nodes: the count goes on by itself, a full team still works, and the operator sees it (S53)."""

from __future__ import annotations

import re
from contextlib import suppress

import pytest
import trio
import trio.testing

from coord.errors import CoordError, QuotaExceeded
from coord.mvcc.auth.store import Login
from coord.observe.metrics import Metrics, render
from coord.protocol.ops import Method, Op
from coord.server.monitoring.metrics import _collect_quotas
from coord.testing.cluster import open_cluster
from coord.testing.sim.node import SimClient


def play(scene, size=1):
    async def main():
        async with open_cluster(size, founds_newest=True) as cluster, cluster.client("app") as client:
            await scene(cluster, client)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.slow
def test_a_new_leader_finishes_a_count_and_other_writes_come_in_between(monkeypatch):
    monkeypatch.setattr("coord.mvcc.quotas.COUNT_KEYS", 1)

    async def scene(cluster, client):
        await client.put_many({f"s/{number:02}": b"v" for number in range(40)})
        await client.quota_set("s/", keys_max=40)
        await client.put("other", b"v")
        (quota,) = (await client.quota_list()).quotas
        assert quota.is_counting
        await cluster.stop(await cluster.leader())
        await trio.sleep(5)
        (quota,) = (await client.quota_list()).quotas
        assert (quota.size_bytes, quota.keys, quota.bytes_max, quota.is_counting) == (200, 40, None, False)
        with pytest.raises(QuotaExceeded, match="40 of 40 keys"):
            await client.put("s/more", b"v")

    play(scene, 3)


def test_a_full_team_takes_locks_runs_jobs_and_drains_its_queue(monkeypatch):
    monkeypatch.setattr("coord.mvcc.quotas.QUOTA_ALLOWANCE_BYTES_MIN", 2_000)
    runs = []

    async def work(run):
        runs.append(run)

    async def scene(cluster, client):
        queue = client.queue("s/mail")
        for _ in range(5):
            await queue.put(bytes(10_000))
        await client.quota_set("s/", bytes_max=1_000, keys_max=1)
        with pytest.raises(QuotaExceeded):
            await queue.put(b"")
        with trio.fail_after(1):
            async with client.session() as session, session.lock("s/lock"):
                await session.once("s/job", work, id="1")
                for _ in range(5):
                    async with queue.claim(session) as item:
                        assert len(item.value) == 10_000
        assert (await client.quota_list()).quotas[0].size_bytes < 2_000
        assert await client.get("s/job/once/~coord-job"), "or a revert of what filled the prefix repeats the job"

    play(scene)
    assert len(runs) == 1


@pytest.mark.parametrize("limits", [{}, {"bytes_max": 0}, {"bytes_max": 1, "keys_max": -1}, {"keys_max": True}])
def test_the_client_takes_no_bad_limit_for_a_removal(limits):
    async def scene(cluster, client):
        with pytest.raises((ValueError, TypeError)):
            await client.quota_set("s/", **limits)

    play(scene)


def test_metrics_show_the_fullest_quota_without_names_and_explain_names_who_was_refused():
    async def scene(cluster, client):
        await client.quota_set("secret/a/", bytes_max=100)
        await client.quota_set("secret/b/", bytes_max=10_000)
        await client.put_many({"secret/a/": bytes(81), "secret/b/": bytes(1_000)})
        for _ in range(3):
            with pytest.raises(QuotaExceeded):
                await client.put("secret/a/more", b"")
        assert "Refusals: at least 1." in (await client.incidents()).incidents[0].summary
        await trio.sleep(45)
        node = cluster.node(await cluster.leader())
        metrics = Metrics()
        _collect_quotas(metrics, node.machine.quotas)
        assert (metrics.quota_used, metrics.quota_limit) == ({"bytes": 90, "keys": 0}, {"bytes": 100, "keys": 0})
        assert (metrics.quotas, metrics.quota_refusals_total) == (2, 3)
        assert "secret" not in render(metrics)
        (incident,) = (await client.incidents()).incidents
        assert incident.kind == "quota_exceeded"
        assert re.match(
            r"Writes by a client \(.* were refused, because they would exceed the quota of secret/a/\. ",
            incident.summary,
        )
        assert "The prefix used 90 of 100 bytes. Refusals: 3." in incident.summary

    play(scene)


def test_a_user_sees_the_quotas_that_limit_it_and_those_whose_keys_it_may_all_read():
    async def scene(cluster, client):
        for prefix in ("a/", "a/team/", "a/team/x/", "a/rival/", "read/", "partly/"):
            await client.quota_set(prefix, keys_max=1)
        for name in ("root", "ann"):
            await client.user_add(name, "")
        await client.role_add("ann")
        for allows, prefix in (("write", "a/team/"), ("read", "read/"), ("read", "partly/x/")):
            await client.role_grant("ann", allows, prefix, prefix=True)
        for name in ("root", "ann"):
            await client.user_grant(name, name)
        node = cluster.node(await cluster.leader())
        await SimClient(node).write(Op.AUTH_ENABLE, [True])
        rows = await SimClient(node, login=Login("ann")).request(Method.QUOTA_LIST, [])
        assert [row[0] for row in rows] == [b"a/", b"a/team/", b"a/team/x/", b"read/"]

    play(scene)


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "attempts"), [({"bytes_max": 500}, 1), ({"keys_max": 30}, 3)])
def test_records_of_failed_items_lock_no_team_out(limit, attempts, monkeypatch, caplog):
    monkeypatch.setattr("coord.mvcc.quotas.QUOTA_ALLOWANCE_BYTES_MIN", 3_000)
    monkeypatch.setattr("coord.mvcc.quotas.QUOTA_ALLOWANCE_KEYS_MIN", 16)
    tried = []
    done = []

    async def work(item):
        if not is_mended.is_set():
            tried.append(item.value)
            raise OSError("the database is down " * 10)
        done.append(item.value)

    async def job(_):
        pass

    async def scene(cluster, client):
        queue = client.queue("s/mail")
        for number in range(30):
            await queue.put(b"%d" % number)
        await client.quota_set("s/", **limit)
        supervisor = client.supervisor()
        supervisor.queue("s/mail", work, attempts=attempts, concurrency=2, retry_delays=[1])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(supervisor.run)
            await trio.sleep(30)
            assert 10 < len(tried) < 30, "items without a record are tried again, but not in a busy loop"
            with trio.fail_after(1):
                async with client.lock("s/lock"), client.session() as session:
                    await session.once("s/job", job, id="1")
            is_mended.set()
            await trio.sleep(8)
            supervisor.stop()
        aside = await queue.list_set_aside()
        assert 0 < len(aside) <= 4
        assert all("the database is down" in item.error for item in aside)
        assert sorted(done + [item.value for item in aside]) == sorted(b"%d" % number for number in range(30))

    is_mended = trio.Event()
    play(scene)
    assert "does not count as an attempt, because the queue's storage quota leaves no room to record it" in caplog.text


def test_an_item_that_kills_its_worker_is_set_aside_also_without_room_for_its_record(monkeypatch):
    monkeypatch.setattr("coord.mvcc.quotas.QUOTA_ALLOWANCE_BYTES_MIN", 400)

    async def scene(cluster, client):
        queue = client.queue("s/mail")
        for value in (b"kills", b"good"):
            await queue.put(value)
        await client.quota_set("s/", bytes_max=1)
        with suppress(CoordError):
            async with client.session(3) as session, queue.claim(session, attempts=1, wait=0):
                await client.lease_revoke(session.lease)
                await trio.sleep_forever()
        await trio.sleep(2)
        async with client.session() as session, queue.claim(session, attempts=1, wait=0) as item:
            assert item.value == b"good"
        assert [item.value for item in await queue.list_set_aside()] == [b"kills"]

    play(scene)


@pytest.mark.slow
@pytest.mark.parametrize("failed_before", [False, True])
def test_records_that_grow_by_an_error_lock_no_team_out(failed_before, monkeypatch):
    monkeypatch.setattr("coord.mvcc.quotas.QUOTA_ALLOWANCE_BYTES_MIN", 3_000)

    async def fail(queue, session, error, delay_s):
        with suppress(OSError):
            async with queue.claim(session, attempts=1 + failed_before, retry_delays=[delay_s], wait=30):
                raise OSError(error)

    async def scene(cluster, client):
        queue = client.queue("s/mail")
        async with client.session() as session:
            for number in range(20):
                await queue.put(b"%d" % number, delay=0 if failed_before else 5)
                if failed_before:
                    await fail(queue, session, "a short error", 5)
            await client.quota_set("s/", bytes_max=1)
            for _ in range(20):
                await fail(queue, session, "a long error " * 30, 0)
            aside = await queue.list_set_aside()
            assert all("a long error" in item.error for item in aside)
            async with session.lock("s/lock", wait=1):
                for _ in range(20 - len(aside)):
                    async with queue.claim(session, wait=30):
                        pass
        assert len(aside) == 20 if failed_before else 0 < len(aside) < 10
        assert not (await client.range_response("s/mail/records/", prefix=True)).kvs

    play(scene)
