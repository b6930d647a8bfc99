"""Async clients in virtual time, on a node with a real state machine."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from random import Random

import trio

from coord.client.client import Client, connect
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network, run

ONE = "n1:1"
TWO = "n2:2"


@asynccontextmanager
async def clients(
    nursery: trio.Nursery, count: int = 1, **options: object
) -> AsyncIterator[tuple[MachineNode, Network, list[Client]]]:
    """Yield `count` clients of one node."""
    node = MachineNode(**options)
    network = Network(nursery, {ONE: node})
    async with trio.open_nursery() as opening:
        opened: list[Client] = []

        async def one(number: int, task_status: trio.TaskStatus[None]) -> None:
            async with connect([ONE], random=Random(number), dial=network.dial, clock=trio.current_time) as client:
                opened.append(client)
                task_status.started()
                await trio.sleep_forever()

        for number in range(count):
            await opening.start(one, number)
        yield node, network, opened
        opening.cancel_scope.cancel()


Scenario = Callable[[MachineNode, Network, list[Client]], Awaitable[None]]


def run_scenario(scenario: Scenario, count: int = 1, **options: object) -> None:
    """Run a scenario in virtual time. `options` are those of the node."""

    async def test(nursery: trio.Nursery) -> None:
        async with clients(nursery, count, **options) as (node, network, opened):
            await scenario(node, network, opened)

    run(test)
