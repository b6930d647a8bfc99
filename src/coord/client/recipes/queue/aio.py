"""A queue, for the async client."""

from __future__ import annotations

from random import Random

from coord.client.driver import Driver
from coord.client.recipes.queue import steps
from coord.client.recipes.runner.aio import run
from coord.client.txn import Key, key_bytes, value_bytes


class Queue:
    """A queue whose items are taken once each, in the order of the puts; made by `Client.queue`.

        jobs = client.queue("jobs")
        await jobs.put(b"resize 7.png")
        job = await jobs.get()

    Any number of programs may put and take. Tasks that share this object take turns.

    An item that was taken is gone from the cluster. If the consumer crashes, the item is lost unless it is stored
    elsewhere.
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
