"""Work that has finished and only cleans up, as `coord queue work` does after its command has failed."""

from __future__ import annotations

import pytest
import trio

from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.supervisor.test_supervisor import running


def test_it_keeps_its_fence_and_succeeds_beyond_its_time_limit(caplog):
    async def scenario(node, network, opened):
        (client,) = opened

        async def work(item):
            await client.put("before", b"", fence=item)
            item._held.has_finished = True
            await trio.sleep(10)
            await client.put("after", b"", fence=item)

        await client.queue("q").put(b"")
        supervisor = client.supervisor()
        supervisor.queue("q", work, attempts=1, time_limit=5)
        async with running(supervisor):
            await trio.sleep(20)
        assert await client.get("after") is not None
        assert await client.queue("q").list_set_aside() == []

    run_scenario(scenario)
    assert caplog.messages == []


def test_it_succeeds_if_it_returns_after_its_limit_but_before_the_timer_has_woken(caplog):
    async def scenario(node, network, opened):
        async def work(item):
            item._held.has_finished = True
            supervisor.stop()
            trio.lowlevel.current_clock().jump(2)

        await opened[0].queue("q").put(b"")
        supervisor = opened[0].supervisor()
        supervisor.queue("q", work, attempts=1, time_limit=1)
        await supervisor.run()
        assert await opened[0].queue("q").list_set_aside() == []

    run_scenario(scenario)
    assert caplog.messages == []


@pytest.mark.parametrize(("has_finished", "lasts_s", "warns"), [(False, 9, True), (True, 9, False), (False, 2, False)])
def test_a_stop_warns_only_of_work_that_it_cuts_short(caplog, has_finished, lasts_s, warns):
    async def scenario(node, network, opened):
        async def work(item):
            item._held.has_finished = has_finished
            supervisor.stop(5)
            await trio.sleep(lasts_s)

        await opened[0].queue("q").put(b"")
        supervisor = opened[0].supervisor()
        supervisor.queue("q", work)
        await supervisor.run()

    run_scenario(scenario)
    assert ("is left to another worker" in caplog.text) == warns
