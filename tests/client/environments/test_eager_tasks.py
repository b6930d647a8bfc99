"""The client under a task factory that runs the first step of each task at once."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from coord.loops.on_asyncio.loop import ASYNCIO
from coord.loops.on_asyncio.tasks import has_started
from simulators.loops.virtual import run_on_asyncio
from tests.client.environments.test_asyncio import run_scenario

EAGER = asyncio.eager_task_factory
FACTORIES = {
    "default": None,
    "lazy": lambda loop, coroutine, **options: asyncio.Task(coroutine, loop=loop, **options),
    "eager": EAGER,
}


def test_increments_work_with_and_without_a_fence() -> None:
    async def scenario(client, node):
        asyncio.get_running_loop().set_task_factory(EAGER)
        assert await client.increment("n") == 1
        assert await asyncio.gather(*(client.increment("n") for _ in range(3))) == [2, 3, 4]
        async with client.lock("billing") as lock:
            assert await client.increment("n", fence=lock) == 5

    run_scenario(scenario)


def test_the_factory_makes_each_task_which_begins_in_order_once_its_creator_yields() -> None:
    steps = []

    def factory(*arguments, **options):
        steps.append("made")
        return EAGER(*arguments, **options)

    async def note(step):
        steps.append(step)

    async def main():
        asyncio.get_running_loop().set_task_factory(factory)
        async with ASYNCIO.nursery() as nursery:
            ASYNCIO.spawn(note, "background task")
            nursery.start_soon(note, "child")
            steps.append("creator")
            (child,) = nursery.child_tasks
            assert not has_started(child)
        assert steps == ["made", "made", "creator", "background task", "child"]
        assert has_started(child)

    run_on_asyncio(main)


@pytest.mark.parametrize("factory", FACTORIES)
def test_a_child_that_is_cancelled_at_once_runs_to_its_first_wait(factory) -> None:
    cleaned = []

    async def child(name):
        with suppress(asyncio.CancelledError):
            await ASYNCIO.sleep_forever()
        cleaned.append(name)

    async def main():
        asyncio.get_running_loop().set_task_factory(FACTORIES[factory])
        async with ASYNCIO.nursery() as nursery:
            nursery.start_soon(child, "before")
            nursery.cancel_scope.cancel()
            nursery.start_soon(child, "after")

    run_on_asyncio(main)
    assert sorted(cleaned) == ["after", "before"]
