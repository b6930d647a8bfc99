"""A queue delivers its items in order, each to exactly one consumer, and loses none."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from coord.client.client import Client
from coord.client.core.retry import TIMEOUT_DEFAULT_S
from coord.errors import OutcomeUnknown, no_leader
from coord.protocol.ops import Op
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network, run_until_idle


def watches(node: MachineNode) -> int:
    return sum(len(session.watches) for session in node.sessions)


def test_items_come_in_the_order_in_which_they_were_put() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        jobs = opened[0].queue("jobs")
        for number in range(30):
            await opened[number % 2].queue(b"jobs").put(b"%d" % number)
        assert len(node.keys_below(b"jobs/")) == 30
        assert [await jobs.get() for _ in range(30)] == [b"%d" % number for number in range(30)]
        assert node.rig.keys() == [b"jobs~coord-queue"]
        with pytest.raises(TypeError):
            await jobs.put("text")  # type: ignore[arg-type]

    run_scenario(scenario, 2)


def test_waiting_consumers_get_new_items_in_order() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        jobs = opened[0].queue("jobs")
        got: list[tuple[int, bytes]] = []

        async def take(number: int) -> None:
            got.append((number, await jobs.get()))

        async with trio.open_nursery() as nursery:
            for number in range(5):
                nursery.start_soon(take, number)
                await run_until_idle()
            assert len(node.tables.callers) == 1, "the tasks of one program ask one at a time"
            for number in range(5):
                await opened[1].queue("jobs").put(b"%d" % number)
                await run_until_idle()
                assert len(got) == number + 1
        assert got == [(number, b"%d" % number) for number in range(5)]

    run_scenario(scenario, 2)


def test_many_consumers_get_each_item_once_despite_outages() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        got: list[bytes] = []

        async def take(client: Client) -> None:
            jobs = client.queue("jobs")
            while True:
                got.append(await jobs.get())

        async def put(client: Client, name: str) -> None:
            jobs = client.queue("jobs")
            for number in range(20):
                await jobs.put(f"{name}{number}".encode())
                await trio.sleep(0.3)

        async with trio.open_nursery() as takers:
            for client in opened[:3]:
                takers.start_soon(take, client)
            async with trio.open_nursery() as putters:
                for client, name in zip(opened[3:], "ab", strict=True):
                    putters.start_soon(put, client, name)
                for _ in range(5):
                    await trio.sleep(1)
                    network.cut(ONE, is_down=False)
            await trio.sleep(10)
            takers.cancel_scope.cancel()
        assert sorted(got) == sorted(f"{name}{number}".encode() for name in "ab" for number in range(20))
        for name in (b"a", b"b"):
            mine = [int(item[1:]) for item in got if item.startswith(name)]
            assert mine == sorted(mine)
        await run_until_idle()
        assert node.rig.keys() == [b"jobs~coord-queue"]
        assert watches(node) == 0

    run_scenario(scenario, 5)


def test_keys_that_are_no_items_are_left_alone() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        node.guarded(None, Op.LEASE_GRANT, [10, 7])
        for number in range(100):
            node.guarded(None, Op.PUT, [b"jobs/%x" % (number + 1), b"foreign"])
        node.guarded(None, Op.PUT, [b"jobs/%016x" % 7, b"a contender", 7, False, False, False])
        jobs = opened[0].queue("jobs")
        with trio.move_on_after(5) as scope:
            await jobs.get()
        assert scope.cancelled_caught
        await jobs.put(b"mine")
        assert await jobs.get() == b"mine"
        assert len(node.rig.keys()) == 102, "the others, and the marker"

    run_scenario(scenario)


def test_two_items_never_share_a_key() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        for number, client in enumerate(opened):
            jobs = client.queue("jobs")
            jobs._state.unix_time = lambda: 7.0
            await jobs.put(b"%d" % number)
        assert [await jobs.get() for _ in opened] == [b"0", b"1", b"2"]

    run_scenario(scenario, 3)


def test_an_outage_is_waited_out_and_an_unknown_outcome_is_raised() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        jobs = opened[0].queue("jobs")
        network.cut(ONE)
        async with trio.open_nursery() as nursery:

            async def take() -> None:
                assert await jobs.get() == b"1"

            nursery.start_soon(take)
            await trio.sleep(100)
            network.down.clear()
            await opened[1].queue("jobs").put(b"1")
        # The answer to the write that takes the item is lost.
        await jobs.put(b"2")
        guarded = node.guarded

        def guarded_silently(guard: Any, op: int, arguments: list[Any]) -> Any:
            node.is_silent = True
            return guarded(guard, op, arguments)

        node.guarded = guarded_silently  # type: ignore[method-assign]
        with pytest.raises(OutcomeUnknown):
            await jobs.get()
        assert node.keys_below(b"jobs/") == []

    run_scenario(scenario, 2)


def test_an_item_that_cannot_be_taken_is_not_skipped() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        jobs = opened[0].queue("jobs")
        for number in range(3):
            await jobs.put(b"%d" % number)
        guarded = node.guarded
        refused = []

        def refusing(guard: Any, op: int, arguments: list[Any]) -> Any:
            if trio.current_time() < until:
                refused.append(op)
                raise no_leader()
            return guarded(guard, op, arguments)

        # The refusals outlast one call, and end during the next one.
        until = trio.current_time() + TIMEOUT_DEFAULT_S + 1
        node.guarded = refusing  # type: ignore[method-assign]
        assert [await jobs.get() for _ in range(3)] == [b"0", b"1", b"2"]
        assert refused

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("steps", range(1, 30))
def test_a_cancelled_get_has_taken_nothing_or_returns_it(steps: int) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        jobs = opened[0].queue("jobs")
        await jobs.put(b"1")
        got: list[bytes] = []

        async def take() -> None:
            got.append(await jobs.get())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(take)
            for _ in range(steps):
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()
        await run_until_idle()
        assert len(got) + len(node.keys_below(b"jobs/")) == 1
        assert watches(node) == 0
        # The queue can still be used.
        await jobs.put(b"2")
        with trio.fail_after(1):
            await jobs.get()

    run_scenario(scenario)
