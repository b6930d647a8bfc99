"""The watch of the async client."""

from __future__ import annotations

from collections import deque
from types import TracebackType
from typing import Self

from attrs import evolve

from coord.client.core.calls import Subscription
from coord.client.core.watch_state import WatchState
from coord.client.driver import Driver
from coord.client.misuse import EnteredAsync
from coord.client.responses import Batch, Header
from coord.errors import ApiError, ClientClosed, CoordError
from coord.types import Revision


class Watch(EnteredAsync):
    """The events of a key or an interval, in batches of one revision each; made by `Client.watch`.

        async with client.watch("cfg/", prefix=True) as watch:
            async for batch in watch:
                for event in batch.events: ...

    Batches come in order and without a gap. After a lost connection, the watch continues by itself through any
    endpoint. It raises `Compacted` if the next revisions that it needs are compacted.

    Entering the block waits until a node has created the watch. Only one task at a time may enter it and iterate.
    """

    usage = "async with client.watch(…) as watch:"

    def __init__(self, driver: Driver, state: WatchState, timeout: float | None) -> None:
        self._driver = driver
        self._since = state.next_revision
        self._is_entered = False
        self._subscription = Subscription(state)
        self._timeout = timeout
        self._was_live = True

    async def __aenter__(self) -> Self:
        if self._is_entered:
            raise ValueError("only one task at a time can use a watch: create another one with client.watch()")
        self._is_entered = True
        if self._subscription.error is not None:
            # The watch object is being entered a second time, so restart it from its original start revision.
            self._subscription = Subscription(evolve(self._subscription.state, next_revision=self._since))
        try:
            await self._driver.subscribe(self._subscription, self._timeout)
        except BaseException:
            self._is_entered = False
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close(ClientClosed("the watch was closed"))

    def close(self, why: CoordError) -> None:
        """End the watch, and wake a task that waits for it."""
        subscription = self._subscription
        self._driver.unsubscribe(subscription)
        self._is_entered = False
        subscription.error = subscription.error or why
        if subscription.waiter is not None:
            task, subscription.waiter = subscription.waiter, None
            self._driver.loop.wake(task)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch:
        """Return the next batch.

        If a batch is already buffered, this returns without yielding to the event loop, so one frame with many batches
        wakes the task only once. The buffer's size limit bounds how many batches can follow each other that way.
        """
        subscription = self._subscription
        if not subscription.batches:
            await self.wait()
        return subscription.batches.popleft()

    async def news(self) -> list[Batch]:
        """Wait until there are batches, or `is_live` has changed; return the batches, perhaps none."""
        subscription = self._subscription
        if not subscription.batches and self.is_live is self._was_live:
            self._prepare_wait()
            while not subscription.batches and self.is_live is self._was_live:
                if subscription.error is not None:
                    raise subscription.error
                await self._driver.wait_update(subscription)
        self._was_live = self.is_live
        return self.take()

    def take(self) -> list[Batch]:
        """Remove and return the buffered batches, without waiting."""
        batches = list(self._subscription.batches)
        self._subscription.batches.clear()
        return batches

    @property
    def arrived(self) -> deque[Batch]:
        """The batches that have been received, but not yet consumed."""
        return self._subscription.batches

    def header(self) -> Header | None:
        """Return a header with the node that served the watch last; None if there was none."""
        connection = self._subscription.served_by
        if connection is None:
            return None
        return Header(self._driver.core.cluster_id, connection.member_id, self.next_revision, connection.raft_term)

    @property
    def is_live(self) -> bool:
        """True while a node serves the watch. While it is False, the client is reconnecting, and events are delayed."""
        return self._subscription.connection is not None or self._subscription.is_paused

    @property
    def _refusal(self) -> ApiError | None:
        """While the client tries to resume the watch, the error with which a node has last refused that."""
        call = self._subscription.call
        return None if call is None else call.refusal

    @property
    def next_revision(self) -> Revision:
        """The first revision that has not arrived; another watch can continue from there."""
        return Revision(self._subscription.state.next_revision)

    async def request_progress(self, *, timeout: float | None = None) -> Revision:
        """Return a revision up to which all events have arrived; an empty batch follows them.

        If the watch has ended, it raises the reason.
        """
        if self._subscription.error is not None:
            raise self._subscription.error
        call = await self._driver.call_progress(self._subscription, timeout)
        return Revision(call.reply[2])

    def _prepare_wait(self) -> None:
        """Prepare to wait for more batches, and resume the watch if it was paused because its buffer was full.

        Raises an error if the watch was not entered, or if another task is already waiting for it.
        """
        subscription = self._subscription
        subscription.buffered_bytes = 0
        if not subscription.is_created and subscription.error is None:
            raise TypeError(f"this watch was not entered: write `{self.usage}`, and iterate inside")
        if subscription.is_paused:
            self._driver.resume(subscription)
        if subscription.waiter is not None:
            raise self._driver.loop.busy("another task is already waiting on this watch")

    async def wait(self) -> None:
        """Wait until there are batches. Raises the error that ended the watch."""
        subscription = self._subscription
        self._prepare_wait()
        while not subscription.batches:
            if subscription.error is not None:
                raise subscription.error
            await self._driver.wait_update(subscription)
