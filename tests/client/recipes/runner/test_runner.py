"""Steps end by their deadline, however often they would retry; and what happens while they wait."""

from __future__ import annotations

import math

import pytest
import trio

from coord.client import requests
from coord.client.client import Client
from coord.client.recipes.outages import read_with_retry
from coord.client.recipes.runner import run
from coord.client.steps import Steps, StepsTimeout, call
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network


@pytest.mark.parametrize("how", ["silence", "refusals"])
def test_steps_that_retry_end_at_their_timeout(how: str) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        await opened[0].put("k", b"v")
        if how == "silence":
            network.stop(ONE)
        else:
            network.cut(ONE)
        began = trio.current_time()
        with pytest.raises(StepsTimeout):
            await run(opened[0]._driver, read_with_retry(requests.range_("k", {}, 0)), 1.0)
        assert trio.current_time() - began == pytest.approx(1.0, abs=0.2)
        network.down.clear()
        network.resume(ONE)
        reply = await run(opened[0]._driver, read_with_retry(requests.range_("k", {}, 0)), 9.0)
        assert reply.kvs[0].value == b"v"

    run_scenario(scenario)


def test_when_sent_is_called_once_after_the_first_request() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        driver = opened[0]._driver
        sent = []
        read = requests.range_("k", {}, 0)

        async def ask_twice(shielded_s: float) -> None:
            def steps() -> Steps[int]:
                yield from call(read)
                assert sent == [False]
                yield from call(read)
                return 1

            answered = trio.Event()
            sent.clear()
            assert await run(driver, steps(), shielded_s, lambda: sent.append(answered.is_set())) == 1
            answered.set()
            assert sent == [False]

        await ask_twice(math.inf)
        await ask_twice(5.0)

        def nothing() -> Steps[int]:
            yield from ()
            return 2

        sent.clear()
        assert await run(driver, nothing(), when_sent=lambda: sent.append(True)) == 2
        assert not sent

    run_scenario(scenario)
