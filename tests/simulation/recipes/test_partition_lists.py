"""Workers whose lists differ, and groups that were copied (S50, S51)."""

from __future__ import annotations

from collections import Counter

import trio

from tests.simulation.recipes.test_jobs import keys, on_a_node


class Pool:
    def __init__(self, client, nursery):
        self.client = client
        self.nursery = nursery
        self.owners = {}
        self.fences = []
        self.scopes = {}

    async def start(self, worker, numbers):
        async def work(partition):
            assert partition.name not in self.owners
            assert int(partition.name) in numbers
            self.owners[partition.name] = worker
            self.fences.append(partition.fence)
            try:
                await trio.sleep_forever()
            finally:
                del self.owners[partition.name]

        async def main():
            async with self.client.session() as session:
                with trio.CancelScope() as self.scopes[worker]:
                    await session.partitions("g", map(str, numbers), work)
                await trio.sleep_forever()

        self.nursery.start_soon(main)
        return await self.settled()

    async def stop(self, worker):
        self.scopes[worker].cancel()
        return await self.settled()

    async def settled(self):
        """Return the size of each share, and how many names have moved."""
        self.fences.clear()
        await trio.sleep(1)
        return dict(Counter(self.owners.values())), len(self.fences)


@on_a_node
async def test_a_deploy_that_adds_names_stops_none(client, nursery):
    pool = Pool(client, nursery)
    for worker in "abc":
        await pool.start(worker, range(8))
    assert await pool.start("A", range(12)) == ({"a": 3, "b": 3, "c": 2, "A": 4}, 4)
    assert await pool.stop("a") == ({"b": 4, "c": 4, "A": 4}, 3)
    assert await pool.start("B", range(12)) == ({"b": 3, "c": 3, "A": 3, "B": 3}, 4)
    await pool.stop("b")
    assert (await pool.stop("c"))[0] == {"A": 6, "B": 6}
    assert len(await keys(client, "g/partitions/list-")) == 2
    assert (await client.locks()).locks == []


@on_a_node
async def test_a_name_has_an_owner_while_any_worker_lists_it(client, nursery):
    pool = Pool(client, nursery)
    await pool.start("a", range(12))
    assert await pool.start("b", range(1)) == ({"a": 11, "b": 1}, 1)
    assert (await pool.start("c", range(6, 16)))[0] == {"a": 8, "b": 1, "c": 7}
    assert (await pool.stop("a"))[0] == {"b": 1, "c": 10}


@on_a_node
async def test_keys_without_a_lease_own_nothing_and_pass_on_no_fence(client, nursery):
    pool = Pool(client, nursery)
    for key in ("worker-0", "worker-7", "owner/0", "owner/2"):
        copied = await client.put(f"g/partitions/{key}", b"copy")
    assert await pool.start("a", range(3)) == ({"a": 3}, 3)
    assert min(pool.fences) > copied
