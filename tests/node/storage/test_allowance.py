"""Workers drain a queue that has filled the store, within a bounded allowance (S16)."""

from contextlib import asynccontextmanager

import pytest

from coord import op
from coord.errors import ResourceExhausted
from coord.limits import KIB
from coord.testing.cluster import open_cluster
from coord.testing.deterministic import run_seeded
from simulators.nodes.upgrades.versions import set_old_version
from tests.node.cluster_rig import until

QUOTA = 400 * KIB
VALUE = bytes(20 * KIB)
REFUSED = pytest.raises(ResourceExhausted, match="database space exceeded")


@asynccontextmanager
async def filled(size=1, **options):
    """Yield a cluster whose store has just refused an item, a client, and the number of items."""
    async with open_cluster(size, seed=1, quota_bytes=QUOTA, **options) as cluster, cluster.client("app") as client:
        await set_old_version(cluster.node(await cluster.leader()), 4)
        for name in cluster.names:
            cluster.node(name).quota.allowance_bytes_min = 0
        for count in range(100):
            try:
                await client.queue("q").put(VALUE)
            except ResourceExhausted:
                yield cluster, client, count
                return
        pytest.fail("the store has no quota")


@pytest.mark.slow
def test_a_worker_that_starts_in_a_full_store_drains_the_queue_and_producers_go_on():
    async def test():
        async with filled(3, compacts_before_quota=True) as (cluster, _, count), cluster.client("worker") as worker:
            async with worker.session(ttl=10) as session:
                await cluster.advance(10)
                with REFUSED:
                    await worker.queue("q").put(b"")
                for _ in range(count):
                    async with worker.queue("q").claim(session, wait=30) as item:
                        assert item.value == VALUE
            await until(lambda: not any(cluster.node(name).machine.no_space for name in cluster.names), 30)
            await worker.queue("q").put(VALUE)

    run_seeded(1, test)


def test_the_allowance_is_bounded_and_comes_back_with_a_compaction():
    async def test():
        async with filled() as (cluster, client, _):
            lease = await client.lease_grant(600)
            node = cluster.node("n1")

            async def write_without_end():
                for _ in range(100):
                    await client.put("k", bytes(3 * KIB), lease=lease.id)

            with REFUSED:
                await write_without_end()
            assert 1.2 * QUOTA < node.quota.in_use_bytes + node.store.overlay_bytes <= 1.25 * QUOTA
            await client.compact(client.revision, physical=True)
            await client.put("k", bytes(3 * KIB), lease=lease.id)
            assert node.machine.no_space

    run_seeded(1, test)


def test_copies_of_values_count_against_the_allowance():
    async def test():
        async with filled() as (cluster, client, _):
            await cluster.advance(2)
            keys = [kv.key for kv in (await client.range_response("q/0", range_end="q/g")).kvs]
            await client.txn(then=[op.delete("absent"), op.put(keys[0], ignore_value=True)])
            with REFUSED:
                await client.txn(then=[op.delete("absent"), *(op.put(key, ignore_value=True) for key in keys)])

    run_seeded(1, test)


def test_a_queues_put_with_a_delete_gets_no_allowance():
    async def test():
        async with filled() as (cluster, client, _):
            await cluster.advance(2)
            with REFUSED:
                await client.queue("q").put(b"", then=[op.delete("outbox")])

    run_seeded(1, test)


def test_a_large_write_gets_no_allowance_before_the_alarm():
    async def test():
        async with open_cluster(1, seed=1) as cluster, cluster.client("app") as client:
            await set_old_version(cluster.node(await cluster.leader()), 4)
            cluster.node("n1").quota.quota_bytes = 10 * KIB
            with REFUSED:
                await client.txn(then=[op.put("k", VALUE), op.delete("absent")])

    run_seeded(1, test)


@pytest.mark.parametrize("cause", ["version 3", "full disk"])
def test_there_is_no_allowance(cause):
    async def test():
        async with filled() as (cluster, client, _):
            if cause == "version 3":
                await set_old_version(cluster.node("n1"), 3)
            else:
                cluster.members["n1"].disk.capacity_bytes = 0
            await cluster.advance(2)
            entries = cluster.node("n1").raft.log.last_index
            with REFUSED:
                await client.lease_grant(60)
            assert cluster.node("n1").raft.log.last_index == entries

    run_seeded(1, test)
