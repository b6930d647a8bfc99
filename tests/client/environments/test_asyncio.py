"""What users of asyncio expect of the client, in virtual time. `conftest.py` runs the other tests on asyncio too."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import subprocess
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass
from random import Random

import anyio
import pytest

import coord
from coord import Client
from coord.errors import ClientClosed, LockLost, LockTimeout, LockUnreachable
from tests.client.other_loops import ASYNCIO
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network

ONE = "n1:1"
Scenario = Callable[[Client, MachineNode], Awaitable[None]]


def run_scenario(scenario: Scenario) -> None:
    async def main() -> None:
        node = MachineNode()
        async with ASYNCIO.open_nursery() as nursery:
            network = Network(nursery, {ONE: node})  # type: ignore[arg-type]  # it only starts tasks
            async with coord.connect(ONE, random=Random(1), dial=network.dial, clock=ASYNCIO.current_time) as client:
                await scenario(client, node)
            nursery.cancel_scope.cancel()

    ASYNCIO.run(main)


def test_a_lost_lock_cancels_its_block_with_all_tasks_in_it_and_lets_them_clean_up() -> None:
    async def scenario(client: Client, node: MachineNode) -> None:
        done: list[str] = []

        async def work() -> None:
            try:
                await asyncio.sleep(100)
            finally:
                await asyncio.sleep(0.1)
                await client.put("cleaned/up", b"", fence=False)
                done.append("a task")

        async def hold() -> None:
            async with client.session(ttl=9) as session, session.lock("a") as lock:
                asyncio.get_running_loop().call_later(5, node.expire, session.lease)
                try:
                    async with asyncio.TaskGroup() as tasks:
                        tasks.create_task(work())
                        await client.put("k", b"v", fence=lock)
                finally:
                    await asyncio.sleep(0.1)
                    done.append("the block")

        with pytest.raises(LockLost):
            await hold()
        assert done == ["a task", "the block"]
        assert node.keys_below(b"cleaned/") == [b"cleaned/up"]
        # The task is no longer being cancelled.
        task = asyncio.current_task()
        assert task is not None
        assert task.cancelling() == 0
        await asyncio.sleep(1)

    run_scenario(scenario)


def test_a_timeout_ends_a_wait_for_a_lock_and_leaves_no_key() -> None:
    async def scenario(client: Client, node: MachineNode) -> None:
        async with client.session() as owner, owner.lock("a"), client.session() as session:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(2), session.lock("a"):
                    raise AssertionError
            assert len(node.keys_below(b"a/")) == 1
            await asyncio.sleep(1)

    run_scenario(scenario)


def test_a_cancelled_task_gives_its_lock_back() -> None:
    async def scenario(client: Client, node: MachineNode) -> None:
        async def hold() -> None:
            async with client.session() as session, session.lock("a"):
                await asyncio.sleep(100)

        task = asyncio.create_task(hold())
        await asyncio.sleep(1)
        assert len(node.keys_below(b"a/")) == 1
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert node.keys_below(b"a/") == []
        assert node.leases_left == []

    run_scenario(scenario)


@pytest.mark.parametrize("steps", range(12))
def test_an_item_that_was_taken_when_time_was_up_is_returned(steps: int) -> None:
    async def scenario(client: Client, node: MachineNode) -> None:
        queue = client.queue("jobs")
        await queue.put(b"one")
        taking = asyncio.create_task(queue.get())
        for _ in range(steps):
            await asyncio.sleep(0)
        taking.cancel()
        outcome = (await asyncio.gather(taking, return_exceptions=True))[0]
        is_left = bool(node.keys_below(b"jobs/"))
        assert outcome == b"one" or (isinstance(outcome, asyncio.CancelledError) and is_left)

    run_scenario(scenario)


def test_a_client_may_be_closed_by_another_task_as_fixtures_do_it() -> None:
    async def main() -> None:
        node = MachineNode()
        async with ASYNCIO.open_nursery() as nursery:
            network = Network(nursery, {ONE: node})  # type: ignore[arg-type]
            opening = coord.connect(ONE, dial=network.dial)
            client = await asyncio.create_task(opening.__aenter__())
            assert await asyncio.create_task(client.put("k", b"v"))
            await asyncio.create_task(opening.__aexit__(None, None, None))
            assert len(asyncio.all_tasks()) <= 1 + len(nursery.child_tasks)
            nursery.cancel_scope.cancel()

    ASYNCIO.run(main)


def test_a_run_ends_though_a_client_was_never_closed() -> None:
    async def main() -> None:
        async with ASYNCIO.open_nursery() as nursery:
            network = Network(nursery, {ONE: MachineNode()})  # type: ignore[arg-type]
            client = await coord.connect(ONE, dial=network.dial).__aenter__()
            await client.put("k", b"v")
            nursery.cancel_scope.cancel()

    ASYNCIO.run(main)


@pytest.mark.parametrize("is_connected", [True, False])
@pytest.mark.parametrize("seed", range(6))
def test_a_holder_ends_when_all_tasks_are_cancelled_as_at_the_end_of_a_run(
    seed: int, is_connected: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async def hold(network: Network) -> None:
        async with (
            coord.connect(ONE, dial=network.dial, clock=ASYNCIO.current_time) as client,
            client.session() as session,
            session.register("api", "h:1"),
            session.lock("a"),
        ):
            await asyncio.sleep(100)

    async def main() -> None:
        async with ASYNCIO.open_nursery() as nursery:
            network = Network(nursery, {ONE: MachineNode()})  # type: ignore[arg-type]
            holder = asyncio.create_task(hold(network))
            await asyncio.sleep(1)
            if not is_connected:
                network.cut(ONE)
                await asyncio.sleep(1)
            caplog.clear()
            tasks = sorted(asyncio.all_tasks() - {asyncio.current_task(), *nursery.child_tasks}, key=repr)
            Random(seed).shuffle(tasks)
            for task in tasks:
                task.cancel()
            _, left = await asyncio.wait(tasks, timeout=0.1)
            assert not left
            assert holder.cancelled()
            nursery.cancel_scope.cancel()

    with caplog.at_level(logging.WARNING):
        ASYNCIO.run(main)
    assert not caplog.records


def test_a_client_whose_tasks_were_cancelled_is_closed() -> None:
    async def scenario(client: Client, node: MachineNode) -> None:
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        with pytest.raises(ClientClosed):
            await client.put("k", b"v")

    run_scenario(scenario)


def test_settings_end_though_their_client_was_closed_before_their_task_began() -> None:
    @dataclass
    class Limits:
        rate: int = 1

    async def main() -> None:
        async with ASYNCIO.open_nursery() as nursery:
            opening = coord.connect(ONE, dial=Network(nursery, {ONE: MachineNode()}).dial)  # type: ignore[arg-type]
            client = await opening.__aenter__()
            async with client.settings("limits", Limits):
                await opening.__aexit__(None, None, None)
            nursery.cancel_scope.cancel()

    ASYNCIO.run(main)


def test_cleanup_that_anyio_shields_is_not_cancelled_after_a_lock() -> None:
    async def scenario(client: Client, node: MachineNode) -> None:
        with anyio.move_on_after(1) as scope:
            try:
                async with client.session() as session, session.lock("a"):
                    await anyio.sleep(100)
            finally:
                with anyio.CancelScope(shield=True):
                    await anyio.sleep(1)
                    await client.put("cleaned/up", b"")
        assert scope.cancelled_caught
        assert node.keys_below(b"a/") == []
        assert node.keys_below(b"cleaned/") == [b"cleaned/up"]

    run_scenario(scenario)


@pytest.mark.parametrize("text", ["Cancelled by cancel scope 7f00", "Cancelled via cancel scope 7f00 by <Task>"])
def test_a_cancellation_of_anyio_is_not_repeated_in_either_wording(text: str) -> None:
    """anyio has the first wording from 4.0 to 4.10."""

    async def scenario(client: Client, node: MachineNode) -> None:
        async with client.session() as session, session.lock("a"):
            asyncio.get_running_loop().call_soon(asyncio.current_task().cancel, text)
        await asyncio.sleep(1)
        assert asyncio.current_task().uncancel() == 0

    run_scenario(scenario)


async def wait_for_a_lock(session: coord.Session) -> None:
    with contextlib.suppress(LockTimeout, LockUnreachable):
        async with session.lock("next", wait=1e-12):
            await asyncio.sleep(0)


@contextlib.asynccontextmanager
async def move_on_after(seconds: float) -> AsyncGenerator[None]:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            yield


async def wait_under_a_timeout(session: coord.Session) -> None:
    async with move_on_after(0):
        await asyncio.sleep(1)


async def clean_up_past_a_timeout(session: coord.Session) -> None:
    async with move_on_after(1):
        try:
            await asyncio.sleep(5)
        finally:
            await asyncio.sleep(5)


@pytest.mark.parametrize("then", [wait_for_a_lock, wait_under_a_timeout, clean_up_past_a_timeout])
def test_a_loss_during_the_release_of_another_lock_is_not_swallowed_by_the_next_timeout(then) -> None:
    async def scenario(client: Client, node: MachineNode) -> None:
        async def hold() -> None:
            async with client.session() as lost, client.session() as items, lost.lock("outer") as outer:
                async with items.lock("item"):
                    asyncio.get_running_loop().call_soon(outer._held.end, "its lease has expired")
                await then(items)
                await asyncio.sleep(100)
                went_on.append(True)

        went_on: list[bool] = []
        with pytest.raises(LockLost):
            await hold()
        assert not went_on
        assert asyncio.current_task().cancelling() == 0

    run_scenario(scenario)


@pytest.mark.parametrize("then", [wait_for_a_lock, wait_under_a_timeout])
def test_a_cancellation_of_the_task_is_not_swallowed_by_the_next_timeout(then) -> None:
    async def scenario(client: Client, node: MachineNode) -> None:
        async def work() -> None:
            async with client.session() as items:
                async with items.lock("item"):
                    asyncio.get_running_loop().call_soon(task.cancel)
                await then(items)
                await asyncio.sleep(100)

        task = asyncio.create_task(work())
        await asyncio.wait([task])
        assert task.cancelled()

    run_scenario(scenario)


@pytest.mark.parametrize("is_dropped", [True, False])
def test_a_generator_that_ends_in_another_task_releases_its_lock_and_does_not_cancel_the_first_task(
    is_dropped: bool,
) -> None:
    async def scenario(client: Client, node: MachineNode) -> None:
        async def rows(session: coord.Session) -> AsyncGenerator[int]:
            async with coord.connect(ONE, dial=client._dial, clock=client.clock), session.lock("export"):
                yield 1

        async def hold() -> None:
            async with client.session() as session, session.lock("outer"):
                generator = rows(session)
                await anext(generator)
                if not is_dropped:
                    assert await asyncio.ensure_future(anext(generator, None)) is None
                del generator
                await asyncio.sleep(1)
                seen.append(node.keys_below(b"export/"))
                node.expire(session.lease)
                await asyncio.sleep(100)

        seen: list[list[bytes]] = []
        with pytest.raises(LockLost):
            await hold()
        assert seen == [[]]

    run_scenario(scenario)


async def export(session: coord.Session) -> AsyncGenerator[int]:
    async with session.lock("export"):
        yield 1
        yield 2


def test_a_block_that_reads_from_a_generator_with_a_lock_is_notified_of_its_own_loss() -> None:
    async def scenario(client: Client, node: MachineNode) -> None:
        async with client.session() as lost, client.session() as session:

            async def hold() -> None:
                async with lost.lock("outer"):
                    async for _ in export(session):
                        node.expire(lost.lease)
                        await asyncio.sleep(100)

            task = asyncio.create_task(hold())
            await asyncio.wait([task])
            assert not task.cancelled()
            assert isinstance(task.exception(), LockLost)
            await asyncio.sleep(1)
            assert node.keys_below(b"export/") == []

    run_scenario(scenario)


def test_a_task_can_take_the_lock_of_a_generator_that_it_has_just_dropped() -> None:
    async def scenario(client: Client, node: MachineNode) -> None:
        async with client.session() as session:
            async for _ in export(session):
                break
            assert [row async for row in export(session)] == [1, 2]
            assert node.keys_below(b"export/") == []

    run_scenario(scenario)


def test_a_loop_that_is_closed_by_hand_does_not_complain_of_the_timer_of_links() -> None:
    program = """
import asyncio
from coord.transport.timer import current_link_timer

class Link:
    def on_tick(self, tick): ...

async def main():
    link = Link()
    current_link_timer().add(link)
    await asyncio.sleep(0)
    current_link_timer().remove(link)

loop = asyncio.new_event_loop()
loop.run_until_complete(main())
loop.close()
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert ended.stderr == ""
