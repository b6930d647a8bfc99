"""`update_together` against a simulated node, which counts operations and keeps quotas as a real one does."""

from contextlib import AsyncExitStack
from functools import partial

import pytest
import trio
import trio.testing

from coord.errors import QuotaExceeded
from coord.testing import open_cluster
from tests.client.updates.rig import before_write
from tests.client.updates.test_update_together import add_to_all


def test_all_64_keys_fit_under_fences_and_no_fence_lets_them_exceed_a_quota():
    async def main():
        async with open_cluster(1) as cluster, cluster.client("one") as client, cluster.client("two") as other:
            await fill_a_quota_under_two_locks(client, other)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def fill_a_quota_under_two_locks(client, other):
    keys = [f"data/{number:02}" for number in range(64)]
    await other.quota_set("data/", keys_max=64)
    async with AsyncExitStack() as stack:
        for number in range(2):
            session = await stack.enter_async_context(client.session())
            lock = await stack.enter_async_context(session.lock(f"lock{number}"))
            before_write(client, 1, partial(other.put, keys[-1], b"100"))
            await client.update_together(keys, add_to_all)
            assert [(await other.get(key)).value for key in keys[-2:]] == [b"%d" % (number + 1), b"101"]
            for fence in (None, lock):
                with pytest.raises(QuotaExceeded):
                    await client.update_together([*keys[1:], "data/more"], add_to_all, fence=fence)
