"""A local copy of a prefix, for the async client."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import Self

from coord.client.driver import Driver
from coord.client.recipes.cache.catch_up import CLOSED, not_caught_up
from coord.client.recipes.cache.range_cache import Informer
from coord.client.recipes.view import PrefixView
from coord.client.recipes.views.prefix.changes import Unread, ViewChange
from coord.client.txn import Key
from coord.errors import ClientClosed
from coord.loops.loop import Nursery


class View(PrefixView, AbstractAsyncContextManager["View"]):
    """A read-only mapping from each whole key below a prefix to its value, as bytes; made by `Client.view`.

        async with client.view("flags/") as flags:
            print(flags.get("flags/dark"))
            async for key, old, new in flags.changes(): ...

    Entering reads the whole prefix into memory, and raises what a read raises. After that, the view follows the cluster
    by itself, and reading it never waits. During an outage it keeps its last state, and `is_stale` is True. It
    iterates in the order of its keys.

    Any number of tasks may use the view, but it can be entered only once.
    """

    def __init__(self, driver: Driver, nursery: Nursery, prefix: Key, timeout: float | None) -> None:
        super().__init__(prefix, "async with client.view(…) as view:")
        self._driver = driver
        self._informer = Informer(driver, nursery, self._prefix, timeout, self._refresh, self._stop)

    async def __aenter__(self) -> Self:
        self._require_new()
        try:
            await self._informer.cache.__aenter__()
        except BaseException:
            await self._informer.cache.__aexit__()
            raise
        self._is_entered = True
        self._refresh()
        self._informer.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._driver.require_own_run()
        await self._informer.stop()

    async def refresh(self, *, timeout: float | None = None) -> None:
        """Wait until the view includes every write that had finished before this call, by any client.

        Use it to read your own write from the view. `revision` is then at least the cluster's revision at the call,
        even if no key of the view has changed. `timeout` limits the whole call; None means the client's timeout.

        Raises what a read raises, such as `DeadlineExceeded` or `PermissionDenied`, and `ClientClosed` if the view is
        closed. A failed call does not affect the view.
        """
        self._before_read()
        driver = self._driver
        informer = self._informer
        driver.require_own_run()
        seconds = driver.seconds(timeout)
        if informer.is_stopped:
            raise ClientClosed(CLOSED)
        deadline = driver.now() + seconds
        needed = await informer.cache.catch_up.wait(seconds, deadline)
        # The cache is current now. The view can still be behind it, while the cache is creating its next watch.
        with driver.loop.scope(deadline=deadline):
            await informer.wait(lambda: self._position >= needed, CLOSED)
        if self._position < needed:
            raise not_caught_up(seconds)

    def changes(self) -> AsyncIterator[ViewChange]:
        """Yield every key that exists now as a put, and then each change, with the old and the new value.

        A program that applies them all has the cluster's state. For a slow reader, and after a gap such as a
        compaction, changes are merged by key. So a key that came and went may not appear.

        The iteration raises `ClientClosed` once the view is closed.
        """
        self._before_read()
        return _Changes(self, self._new_reader())

    def _refresh(self) -> bool:
        return self._follow(self._informer.cache.state, is_live=self._informer.cache.is_live)


class _Changes(AsyncIterator[ViewChange]):
    """The iterator that `View.changes` returns.

    It is a class and not an async generator, so that a cancelled wait neither loses a change nor ends the iteration.
    """

    def __init__(self, view: View, unread: Unread) -> None:
        self._view = view
        self._unread = unread

    async def __anext__(self) -> ViewChange:
        self._view._driver.require_own_run()
        while True:
            await self._view._informer.wait(self._unread.__bool__, CLOSED)
            if (change := self._unread.take()) is not None:
                return change
