"""A queue, for the async client."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from random import Random
from typing import Literal

from coord.client.arguments import checked
from coord.client.default_fence import Fencing
from coord.client.driver import Driver
from coord.client.fence import Fence
from coord.client.recipes.queue import inspect
from coord.client.recipes.queue import put_and_get as steps
from coord.client.recipes.queue.claim import ATTEMPTS, RETRY_DELAYS_S, HeldItem, consumer_of
from coord.client.recipes.queue.inspect import SetAsideItem
from coord.client.recipes.queue.memory import state_of
from coord.client.recipes.runner import run
from coord.client.recipes.session import Session
from coord.client.recipes.workers.work.aio import HeldWork, WorkContext
from coord.client.txn import Compare, Key, Operation, copy_parts, key_bytes, value_bytes
from coord.client.work_keys.queue_counts import QueueCounts
from coord.client.work_keys.queue_keys import checked_delay


class Item(HeldItem, HeldWork):
    """An item that this worker holds; made by `Queue.claim`.

    It fences the writes in its block, like a lock. Pass it to other writes as `fence=item`.
    """

    async def hand_back(self, *, delay: float = 0) -> None:
        """Give the item back without using an attempt. It is free again after `delay` seconds.

        The block is cancelled, and ends without an error. Called from another task, this returns when the block has
        ended. Called inside the block, it does not return. Raises `LockLost` if the claim is lost already.
        """
        self._session.driver.require_own_run()
        self.check()
        self._consumer.hand_back_delay_s = checked_delay(delay)
        await self._resign("it was handed back")


class Queue:
    """A queue whose items are taken once each, in the order of the puts; made by `Client.queue`.

        jobs = client.queue("jobs")
        await jobs.put(b"resize 7.png")
        job = await jobs.get()

    Any number of programs may put and take. Tasks that share this object take turns.

    An item that `get` has taken is gone from the cluster, and is lost if the consumer crashes. `claim` loses none.
    """

    def __init__(self, driver: Driver, name: Key, random: Random) -> None:
        self._driver = driver
        self._prefix = key_bytes(name) + b"/"
        self._state = state_of(driver, driver.now, random, driver.core.credentials.user)
        self._get_lock = self._driver.loop.lock()

    async def put(
        self,
        value: bytes,
        *,
        delay: float = 0,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        fence: Fence | str | Sequence[Fence | str] | Literal[False] | None = None,
    ) -> bool:
        """Add an item at the end of the queue, or with `delay`, one that becomes available after that many seconds.

        `when`, `then` and `fence` are as for the client's `txn`. If `when` holds, the item and `then` are written at
        one revision, and the result is True. Otherwise neither is written, and the result is False.

        If this raises `OutcomeUnknown`, either both were written or neither.
        """
        when, then = copy_parts(when, then)
        # Producers get no allowance beyond a quota. It is there for the workers that empty the queue.
        fencing = Fencing(self._driver, fence, as_compare=True)
        put = steps.put(self._state, self._prefix, value_bytes(value), checked_delay(delay), when, then, fencing)
        return await run(self._driver, put)

    @checked
    def claim(
        self,
        session: Session,
        *,
        attempts: int = ATTEMPTS,
        wait: float | None = None,
        retry_delays: Iterable[float] = RETRY_DELAYS_S,
    ) -> AbstractAsyncContextManager[Item]:
        """Hold the first item while the block runs: `async with queue.claim(session) as item: ...`.

        The item is gone when the block ends without an error. An error or a lost session uses one of its `attempts`.
        After the last one it moves to the queue `name/set-aside`. A cancellation hands it back, and uses none.

        `retry_delays` says for each attempt how many seconds the item waits after an error. The last one repeats.

        Entering waits for an item. After `wait` seconds it asks the cluster once more, and raises `LockTimeout`, a
        `TimeoutError`, if there is no item, or `LockUnreachable` in an outage. If the claim is lost, the block raises
        `LockLost`, as that of a lock does. A session may hold many claims.
        """
        consumer = consumer_of(session.lease_deadline, self._state, self._prefix, attempts, retry_delays)
        return session._context(WorkContext, Item, consumer, wait)

    async def counts(self) -> QueueCounts:
        """Return how many items are waiting, delayed, running and set aside, and the age of the oldest waiting one."""
        return await run(self._driver, inspect.counts(self._state, self._prefix))

    @checked
    async def list_set_aside(self, *, limit: int = 100, after: Key = "") -> list[SetAsideItem]:
        """Return items that were set aside after their last attempt, with their last errors.

        To get the next page, pass the id of the last item as `after`.
        """
        return await run(self._driver, inspect.list_set_aside(self._prefix, limit, after))

    @checked
    async def put_back(self, ids: Iterable[Key] | None = None) -> int:
        """Move set-aside items to the end of the queue, with their attempts reset, and return how many were moved.

        `ids=None` means all of them. An id that is not set aside is skipped, so it is safe to call this again after an
        error.
        """
        return await run(self._driver, inspect.put_back(self._state, self._prefix, ids))

    async def get(self) -> bytes:
        """Wait for the first item, remove it, and return it. It waits through any outage.

        A cancelled call either has taken nothing, or still returns its item. To find out which, it may keep running for
        up to the client's timeout. If it cannot find out, it raises `OutcomeUnknown`: the item may be lost.
        """
        self._driver.require_own_run()
        getter = steps.Getter(self._state, self._prefix)
        async with self._get_lock:
            while True:
                items = await run(self._driver, getter.find())
                await self._driver.loop.checkpoint_if_cancelled()
                # Shield the delete from cancellation. If it were cancelled between request and response, the item could
                # be removed from the queue without being returned.
                with self._driver.loop.scope(shield=True):
                    value = await run(self._driver, getter.take(items))
                if value is not None:
                    return value
