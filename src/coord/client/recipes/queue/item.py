"""The item that a claim gives to the program, for both clients."""

from __future__ import annotations

from typing import cast

from coord.client.recipes.lock.lock import BlockingLock, Lock, Owned
from coord.client.recipes.queue.claim import Consumer
from coord.client.recipes.work import HeldWork
from coord.client.work_keys.queue_keys import checked_delay


class ClaimedItem(Owned):
    """The base class of a claimed queue item, for the async and the blocking client."""

    @property
    def name(self) -> str:
        """The item's id and the name of its queue, as messages show them."""
        return self._held.name

    @property
    def id(self) -> str:
        """The id that was passed to `put`, or else one that coord has chosen. It is the same in each attempt."""
        return self._consumer.item.id

    @property
    def value(self) -> bytes:
        """The item's payload, as it was passed to `put`."""
        return self._held.contender.value

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1. A claim that was handed back does not count."""
        return self._consumer.attempt

    @property
    def _consumer(self) -> Consumer:
        return cast("Consumer", self._held.contender)

    def retry_after(self, delay: float) -> None:
        """If this attempt fails, let the item wait for `delay` seconds, whatever `retry_delays` says."""
        self._consumer.retry_delay_s = checked_delay(delay)

    def _prepare_hand_back(self, delay: float) -> None:
        self.check()
        self._consumer.hand_back_delay_s = checked_delay(delay)


class Item(ClaimedItem, Lock):
    """An item that this worker holds; made by `Queue.claim`.

    It fences the writes in its block, like a lock. Pass it to other writes as `fence=item`.
    """

    _held: HeldWork

    async def hand_back(self, *, delay: float = 0) -> None:
        """Give the item back without using an attempt. It is free again after `delay` seconds.

        The block is cancelled, and ends without an error. Called from another task, this returns when the block has
        ended. Called inside the block, it does not return. Raises `LockLost` if the claim is lost already.
        """
        self._held.session.driver.require_own_run()
        self._prepare_hand_back(delay)
        await self._held.resign("it was handed back")


class BlockingItem(ClaimedItem, BlockingLock):
    """An item that this worker holds; made by `BlockingQueue.claim`.

    It fences the writes in its block, like a lock. Pass it to other writes as `fence=item`.
    """

    def hand_back(self, *, delay: float = 0) -> None:
        """Give the item back without using an attempt. It is free again after `delay` seconds.

        Any thread may call this. The rest of the block must not work on the item: `lost` is set, and writes with its
        fence raise. The block ends without an error. Raises `LockLost` if the claim is lost already.
        """
        self._prepare_hand_back(delay)
        self._held.resign("it was handed back")
