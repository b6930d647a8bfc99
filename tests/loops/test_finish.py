"""Work that swallows its caller's cancellation has not finished. Work that it did not reach has."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
import trio

from coord.loops.on_asyncio.loop import ASYNCIO
from coord.loops.on_trio import TRIO


async def swallows(loop, scope):
    scope.cancel()
    with suppress(loop.cancelled):
        await loop.sleep_forever()


async def swallows_around_a_timeout(loop, scope):
    with suppress(loop.cancelled), loop.within(60):
        scope.cancel()
        await loop.sleep(60)


async def ends_before_its_next_wait(loop, scope):
    await loop.sleep(0)
    scope.cancel()


async def has_a_timeout(loop, _):
    with loop.within(0):
        await loop.sleep_forever()


async def is_shielded(loop, scope):
    with loop.scope(shield=True):
        scope.cancel()
        await loop.sleep(0.001)


async def has_finished(loop, work):
    with loop.scope() as scope:
        await loop.finish(work(loop, scope))
        return True
    return False


@pytest.mark.parametrize(
    "work", [swallows, swallows_around_a_timeout, ends_before_its_next_wait, has_a_timeout, is_shielded]
)
def test_only_a_swallowed_cancellation_is_raised_again(work):
    async def on_asyncio():
        results.append(await has_finished(ASYNCIO, work))

    results = [trio.run(has_finished, TRIO, work)]
    with suppress(asyncio.CancelledError):
        asyncio.run(on_asyncio())
    assert results == [work not in (swallows, swallows_around_a_timeout)] * 2


def test_a_child_task_that_swallows_the_cancellation_counts():
    async def work(loop, scope):
        await asyncio.create_task(swallows(loop, scope))

    assert not asyncio.run(has_finished(ASYNCIO, work))
