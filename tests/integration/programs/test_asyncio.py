"""The async client while nodes die, under asyncio's own event loop and under uvloop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
import uvloop

import coord
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow

PUTS = 60


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_calls_watches_and_locks_outlive_the_leader(
    shared: ProcessCluster, new_loop: Callable[[], asyncio.AbstractEventLoop]
) -> None:
    async def main() -> None:
        leader = shared.leader()
        async with (
            coord.connect(shared.endpoints, timeout=60) as client,
            client.watch("asyncio/", prefix=True) as batches,
            client.session(ttl=30) as session,
            session.lock("a-lock") as lock,
        ):
            dying = asyncio.create_task(asyncio.to_thread(shared[leader].kill))
            for number in range(PUTS):
                await client.put("asyncio/k", b"%d" % number, fence=lock)
            await dying
            seen: list[bytes] = []
            async for batch in batches:
                seen += [event.kv.value for event in batch.events if event.kv.value]
                if len(seen) == PUTS:
                    break
            assert seen == [b"%d" % number for number in range(PUTS)]

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(main())
