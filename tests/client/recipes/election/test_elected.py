"""Functions that run on one process of many, in virtual time, on a node with a real state machine."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager

import pytest
import trio

import coord
from coord.client.client import Client
from coord.client.recipes.election import Leadership
from coord.errors import NotFound, OutOfRange, Unavailable
from coord.protocol.ops import Op
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network, run_until_idle


def test_one_process_runs_the_function_and_the_next_one_after_it() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        running: list[str] = []

        @coord.elected("cleaner", b"n")
        async def clean(client: Client, leadership: Leadership, name: str, *, seconds: int) -> int:
            """Clean."""
            running.append(name)
            await client.put("cleaned", name.encode(), fence=leadership)
            await trio.sleep(seconds)
            assert running == [name]
            running.remove(name)
            return leadership.fence

        fences: dict[str, int] = {}

        async def call(client: Client, name: str) -> None:
            fences[name] = await clean(client, name, seconds=60)

        async with trio.open_nursery() as nursery:
            for client, name in zip(opened, "abc", strict=True):
                nursery.start_soon(call, client, name)
                await run_until_idle()
        assert clean.__doc__ == "Clean."
        assert sorted(fences, key=lambda name: fences[name]) == ["a", "b", "c"]
        assert node.keys_below(b"cleaner/") == []

    run_scenario(scenario, 3)


def test_after_a_loss_or_an_outage_the_function_begins_again() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        leaderships: list[Leadership] = []

        @coord.elected("cleaner")
        async def clean(client: Client, leadership: Leadership) -> str:
            leaderships.append(leadership)
            if len(leaderships) == 1:
                await trio.sleep_forever()
            if len(leaderships) == 2:
                # Only the cluster knows of this loss.
                node.guarded(None, Op.DELETE_RANGE, [leadership.key])
                await client.put("k", b"v", fence=leadership)
            if len(leaderships) == 3:
                await leadership.resign()
            if len(leaderships) == 4:
                raise ExceptionGroup("of a nursery", [Unavailable("no leader")])
            return "done"

        async def lose() -> None:
            await run_until_idle()
            # An outage that lasts longer than the lease.
            network.cut(ONE)
            await trio.sleep(60)
            assert leaderships[0].is_lost
            node.expire(node.leases_left[0])
            network.down.clear()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(lose)
            assert await clean(opened[0]) == "done"
        assert len(leaderships) == 5

    run_scenario(scenario)


def test_the_function_begins_again_after_an_unreachable_lock() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        fences: list[int] = []

        @coord.elected("cleaner", ttl=60)
        async def clean(client: Client, leadership: Leadership) -> None:
            fences.append(leadership.fence)
            if len(fences) == 1:
                network.stop(ONE)
            try:
                async with client.lock("report", wait=2):
                    pass
            finally:
                network.resume(ONE)

        await clean(opened[0])
        assert len(fences) == 2

    run_scenario(scenario)


@pytest.mark.parametrize("kind", [NotFound, KeyError, coord.LockTaken])
def test_an_error_of_the_function_propagates(kind: type[Exception]) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        @coord.elected("cleaner")
        async def clean(client: Client, leadership: Leadership) -> None:
            raise kind("of its own")

        with pytest.raises(kind, match="of its own"):
            await clean(opened[0])

    run_scenario(scenario)


def test_a_permanent_error_is_not_retried() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        @coord.elected("cleaner", ttl=10**11)
        async def clean(client: Client, leadership: Leadership) -> None:
            raise AssertionError

        with pytest.raises(OutOfRange, match="TTL"):
            await clean(opened[0])

    run_scenario(scenario)


def test_a_generator_is_refused_because_it_would_run_unelected() -> None:
    def plain(client: Client, leadership: Leadership) -> Iterator[None]:
        yield

    async def of_tasks(client: Client, leadership: Leadership) -> AsyncIterator[None]:
        yield

    for function in (plain, of_tasks, contextmanager(plain)):
        with pytest.raises(TypeError, match="after the leadership is released"):
            coord.elected("job")(function)
