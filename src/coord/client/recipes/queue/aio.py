"""A queue, for the async client."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from random import Random
from typing import cast

from coord.client.driver import Driver
from coord.client.recipes.lock.aio import Lock
from coord.client.recipes.queue import steps
from coord.client.recipes.queue.claim import ATTEMPTS, Consumer, consumer_of
from coord.client.recipes.runner.aio import run
from coord.client.recipes.session.aio import Session
from coord.client.recipes.work.aio import WorkContext
from coord.client.txn import Key, key_bytes, value_bytes


class Item(Lock):
    """An item that this worker holds; made by `Queue.claim`. Pass it to writes as `fence=item`, like a lock."""

    @property
    def value(self) -> bytes:
        """What was put."""
        return self._contender.value

    @property
    def attempt(self) -> int:
        """How often it was claimed, this time included."""
        return cast("Consumer", self._contender).attempt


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
        self._random = random
        self._get_lock = self._driver.loop.lock()

    async def put(self, value: bytes) -> None:
        """Add an item at the end. Raises `OutcomeUnknown` if it may have been added."""
        value = value_bytes(value)
        while not await run(self._driver, steps.put(self._prefix, self._random.getrandbits(steps.ID_BITS), value)):
            pass

    def claim(
        self, session: Session, *, attempts: int = ATTEMPTS, wait: float | None = None
    ) -> AbstractAsyncContextManager[Item]:
        """Hold the first item while the block runs: `async with queue.claim(session) as item: ...`.

        The item is gone when the block ends without an error. After an error, a cancellation or a lost session it comes
        back. After `attempts` such claims it moves to the queue `name/set-aside`.

        Entering waits for an item. After `wait` seconds it raises `LockTimeout`, a `TimeoutError`. If the claim
        is lost, the block raises `LockLost`, as that of a lock does. A session may hold many claims.
        """
        number = self._random.getrandbits(steps.ID_BITS)
        consumer = consumer_of(session.lease_deadline, self._prefix, number, attempts)
        return WorkContext(session, session._key_watchers, Item, consumer, wait)

    async def get(self) -> bytes:
        """Wait for the first item, remove it, and return it. It waits through any outage.

        A cancelled call has taken nothing, or still returns its item. To find out, it can go on for up to the client's
        timeout. If it cannot find out, it raises `OutcomeUnknown`: the item may be lost.
        """
        self._driver.require_own_run()
        async with self._get_lock:
            while True:
                for item in await run(self._driver, steps.first_items(self._prefix)):
                    await self._driver.loop.checkpoint_if_cancelled()
                    # Cancelled between the request and its answer, it would lose the item.
                    with self._driver.loop.scope(shield=True):
                        is_taken = await run(self._driver, steps.take(item))
                    if is_taken:
                        return item.value
                    if is_taken is None:
                        # The item is still there, and must be taken before those behind it.
                        break
