"""Runs a task for each partition that a worker owns, for the async client."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from coord.client.core.watch_state import WatchState
from coord.client.driver import Driver
from coord.client.recipes.lease.holder import LeaseHolder
from coord.client.recipes.lock.acquisition import SessionAcquisition
from coord.client.recipes.lock.contender import Contender
from coord.client.recipes.lock.held import Terms
from coord.client.recipes.locks.lock.aio import Lock, LockContext
from coord.client.recipes.locks.lock.ownership import KeyWatchers
from coord.client.recipes.outages import PAUSE_S
from coord.client.recipes.partitions import LEFT, MOVED, HeldName, Worker
from coord.client.recipes.runner import run
from coord.client.watch import Watch
from coord.errors import ClientClosed, CoordError, LockLost, ResourceExhausted
from coord.loops.loop import Scope

_GATHER_S: Final = 0.05
"""The pause between seeing a change in the group and acting on it. After a worker joins, all workers write at once, and
the pause lets one decision cover many of those writes."""


class Partition(HeldName):
    """A partition that this worker owns; `Session.partitions` passes it to the work function.

    It fences the writes of that function, like a lock. Pass it to other writes as `fence=partition`.
    """

    def __init__(self, contender: Contender, scope: Scope) -> None:
        super().__init__([contender])
        self._mark_held()
        self._scope = scope

    def end(self, why: str) -> None:
        """Mark the partition as lost, and cancel the task that works on it."""
        super().end(why)
        self._scope.cancel()


class _Follower:
    """Keeps a worker's copy of its group current.

    Unlike a view, it swallows no error of a read: a worker that cannot see its group must not keep its partitions.
    """

    def __init__(self, driver: Driver, worker: Worker) -> None:
        self._driver = driver
        self._worker = worker
        self._watch: Watch | None = None

    async def next(self) -> None:
        """Wait until the group may have changed, and update the copy."""
        pause_s = _GATHER_S
        try:
            if await self._apply_events():
                return
        except ResourceExhausted:
            pause_s = PAUSE_S  # the user has reached the limit on watches, so the worker polls
        except CoordError:
            pass
        # The watch has failed or lost its connection. A read waits out an outage, and raises any permanent error.
        self.close()
        await self._driver.loop.sleep(pause_s)
        await run(self._driver, self._worker.read())

    async def _apply_events(self) -> bool:
        """Wait for events and apply them to the copy. Return whether the watch is still connected."""
        copy = self._worker.copy
        if self._watch is None:
            state = WatchState(0, *self._worker.interval, copy.revision + 1)
            self._watch = await Watch(self._driver, state, None).__aenter__()
        is_in_a_hurry = self._worker.awaits_own_write
        copy.apply(await self._watch.news())
        if not is_in_a_hurry:
            await self._driver.loop.sleep(_GATHER_S)
            copy.apply(self._watch.take())
        return self._watch.is_live

    def close(self) -> None:
        """Close the watch."""
        if self._watch is not None:
            self._watch.close(ClientClosed("the watch was closed"))
            self._watch = None


async def work_on_share(
    session: LeaseHolder, key_watchers: KeyWatchers, worker: Worker, work: Callable[[Partition], Awaitable[object]]
) -> None:
    """Join the group, and run `work` for each partition that this worker owns, until the session is closed.

    Raises `LockLost` if the session is lost.
    """
    begin = partial(SessionAcquisition, session, key_watchers, Lock)
    try:
        async with LockContext(session.driver, begin, Terms([worker], None)):
            await _start_and_stop(session.driver, worker, work)
    except LockLost:
        if not session.was_closed:
            raise


async def _start_and_stop(driver: Driver, worker: Worker, work: Callable[[Partition], Awaitable[object]]) -> None:
    """Start a task for each partition that the worker gains, and cancel it when the partition must be given up.

    This runs until something fails, and raises the first error after all tasks have ended.
    """
    owned: dict[Contender, Partition] = {}
    errors: list[Exception] = []
    follower = _Follower(driver, worker)

    async def own(partition: Partition) -> None:
        try:
            await _work_until_lost(driver, partition, work)
            await run(driver, worker.give_up(partition))
        except Exception as error:
            errors.append(error)
            nursery.cancel_scope.cancel()

    async with driver.loop.nursery() as nursery:
        try:
            await run(driver, worker.read())
            while True:
                to_stop, to_start = await run(driver, worker.next_changes())
                for one in to_stop:
                    owned.pop(one)._ask_to_stop(MOVED)
                for one in to_start:
                    owned[one] = Partition(one, driver.loop.scope())
                    nursery.start_soon(own, owned[one])
                if not (to_stop or to_start):
                    await follower.next()
        except Exception as error:
            errors.append(error)
            nursery.cancel_scope.cancel()
        finally:
            for partition in owned.values():
                partition._ask_to_stop(LEFT)
            follower.close()
    raise errors[0]


async def _work_until_lost(
    driver: Driver, partition: Partition, work: Callable[[Partition], Awaitable[object]]
) -> None:
    async def work_until_end() -> None:
        try:
            partition.check()
            with partition._as_block(driver):
                await work(partition)
        except Exception as error:
            if not partition._is_loss(error):
                raise

    with partition._scope:
        await driver.loop.finish(work_until_end())
        await driver.loop.sleep_forever()
