"""Keeps a copy of a key range current by list and watch, on an event loop."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Self

from coord.client.core.retry import is_refusal
from coord.client.core.watch_state import WatchState
from coord.client.driver import Driver
from coord.client.log import LOG, show
from coord.client.methods import Methods
from coord.client.recipes.cache.catch_up import CatchUp
from coord.client.recipes.cache.contents import RELIST_PAUSE_S, CacheState
from coord.client.recipes.outages import PAUSE_S, LimitWait, polling_at_limit
from coord.client.watch import Watch
from coord.errors import ClientClosed, ResourceExhausted
from coord.loops.loop import Event, Nursery, Scope
from coord.types import KeyValue, prefix_end


class RangeCache:
    """A local copy of the key-value pairs in a range, kept current by a read and a watch that starts after it.

        async with RangeCache(driver, b"api/", b"api0", None) as cache:
            while not cache.kvs:
                await cache.next()

    Entering reads the range, and raises the errors of that read. After that, no error of the cluster is raised. During
    an outage, or when the watch needs compacted revisions, the copy stays as it is, and `is_live` is False until the
    watch is running again. While a per-user limit rejects the watch, the cache polls with repeated reads. A refused
    permission is logged once, until the cache can read again. Only one task at a time may wait in `next`.
    """

    def __init__(
        self, driver: Driver, start: bytes, end: bytes, timeout: float | None, state: CacheState | None = None
    ) -> None:
        self._driver = driver
        self._start = start
        self._end = end
        self._timeout = timeout
        self._state = state or CacheState()
        self._watch: Watch | None = None
        self._is_denied = False
        self._rereading: tuple[Scope, Event] | None = None
        self.catch_up = CatchUp(driver, start, self._state)

    async def __aenter__(self) -> Self:
        driver = self._driver
        at_limit = LimitWait(driver.now() + driver.seconds(self._timeout))
        while True:
            try:
                await self._read(self._timeout)
                break
            except ResourceExhausted as error:
                if not at_limit.goes_on(error, driver.now()):
                    raise
            await driver.loop.sleep(PAUSE_S)
        with polling_at_limit():
            await self._follow(self._timeout)
        self._note_recovery()
        self.catch_up.note_news(self._watch)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    @property
    def kvs(self) -> dict[bytes, KeyValue]:
        """The cached key-value pairs by key, after applying all watch events that have arrived so far."""
        if self._watch is not None:
            self._state.apply(self._watch.take())
        return self._state.kvs

    @property
    def state(self) -> CacheState:
        """The cached key-value pairs, together with the revision that they reflect."""
        return self._state

    @property
    def was_read(self) -> bool:
        """True once a read of the range has succeeded.

        Until then, an empty `kvs` does not mean that the range is empty.
        """
        return self._state.cluster_id != 0

    @property
    def is_live(self) -> bool:
        """True while the watch is connected, so that changes arrive as they happen."""
        return self._watch is not None and self._watch.is_live

    async def next(self) -> None:
        """Wait until the cached pairs or `is_live` may have changed. Raises `ClientClosed`."""
        self._driver.require_own_run()
        has_read = False
        try:
            if self._watch is not None:
                self._state.apply(await self._watch.news())
                return
            # Read the range again with the longer of the client's and the view's timeout. A range that needed a long
            # timeout for its first read needs it this time too (S45).
            await self._read(max(self._driver.seconds(None), self._driver.seconds(self._timeout)))
            has_read = True
            await self._follow(None)
            self._note_recovery()
        except ClientClosed:
            raise
        except Exception as error:
            if is_refusal(error) and not isinstance(error, ResourceExhausted):
                self._note_denial(error)
            elif has_read:
                self._note_recovery()
            # Reading or watching the range has failed. Swallow the error, and start over with a new read on the next
            # call. Stale data is better than none, and any error may be transient.
            if self._watch is None:
                await self._driver.loop.sleep(RELIST_PAUSE_S)
            self.close_watch()
        finally:
            self.catch_up.note_news(self._watch)

    async def next_in(self, nursery: Nursery) -> None:
        """Wait as `next` does, but if the range must be read again, do that in a task that outlives a cancellation.

        Otherwise a caller who polls with short timeouts would start that read again and again, and never finish it.
        """
        if self._watch is not None or self._driver.is_closed:
            await self.next()
            return
        if self._rereading is None:
            self._rereading = self._driver.loop.scope(), self._driver.loop.event()
            nursery.start_soon(self._reread, *self._rereading)
        await self._rereading[1].wait()

    async def _reread(self, scope: Scope, has_ended: Event) -> None:
        try:
            with scope, suppress(ClientClosed):
                await self.next()
        finally:
            self._rereading = None
            has_ended.set()

    def _note_denial(self, error: Exception) -> None:
        self.catch_up.note_denial(error)
        if not self._is_denied:
            self._is_denied = True
            # Unlike an outage, this does not end by itself, and no call of the program fails.
            show(f"the local copy of {self._name} is stale until the cluster gives permission to read it: {error}")

    def _note_recovery(self) -> None:
        if self._is_denied:
            self._is_denied = False
            LOG.info("the local copy of %s can be read again", self._name)

    @property
    def _name(self) -> str:
        return "all keys" if self._start == b"\0" else repr(self._start.decode(errors="backslashreplace"))

    async def _read(self, timeout: float | None) -> None:
        found = await Methods(self._driver).range_response(self._start, range_end=self._end, timeout=timeout)
        self._state.replace(found, self._driver.core.watches.rollbacks)
        self.catch_up.note_read(found.header)

    async def _follow(self, timeout: float | None) -> None:
        # The watch starts right after the revision of the read, so nothing is missed.
        watch = Watch(self._driver, WatchState(0, self._start, self._end, self._state.revision + 1), timeout)
        self._watch = await watch.__aenter__()

    def close(self) -> None:
        """Close the watch, and end the waits of `catch_up`."""
        if self._rereading is not None:
            self._rereading[0].cancel()
        self.close_watch()
        self.catch_up.close()

    def close_watch(self) -> None:
        """Close the watch. The next call of `next` reads the whole range again, and starts a new watch."""
        if self._watch is not None:
            self._watch.close(ClientClosed("the watch was closed"))
            self._watch = None


class Informer:
    """Keeps a `RangeCache` of a prefix current in a background task, and wakes tasks that wait for a change.

    `refresh` is called after each update of `cache`. It rebuilds the owner's view, and returns whether that has
    changed. `on_stop` is called when the background task ends.
    """

    def __init__(
        self,
        driver: Driver,
        nursery: Nursery,
        prefix: bytes,
        timeout: float | None,
        refresh: Callable[[], bool],
        on_stop: Callable[[], object] = lambda: None,
    ) -> None:
        self.cache = RangeCache(driver, prefix or b"\0", prefix_end(prefix), timeout)
        self._loop = driver.loop
        self._nursery = nursery
        self._refresh = refresh
        self._on_stop = on_stop
        self._scope = self._loop.scope()
        self._stopped = self._loop.event()
        self._changed = self._loop.event()

    def start(self) -> None:
        """Start the background task. The caller must already have entered `cache`, and the task exits it at its end."""
        self._scope = self._loop.scope()
        self._stopped = self._loop.event()
        self._notify()
        self._nursery.start_soon(self._run)

    async def stop(self) -> None:
        """Cancel the background task, and wait until it has ended, even if the caller is cancelled."""
        self._scope.cancel()
        with self._loop.scope(shield=True):
            await self._stopped.wait()

    @property
    def is_stopped(self) -> bool:
        """True once the background task has ended."""
        return self._stopped.is_set()

    async def wait(self, is_changed: Callable[[], bool], closed_text: str) -> None:
        """Wait until `is_changed` returns True. Raises `ClientClosed` if the background task ends first."""
        await self._loop.checkpoint()
        while not is_changed():
            if self._stopped.is_set():
                raise ClientClosed(closed_text)
            await self._changed.wait()

    async def _run(self) -> None:
        try:
            with self._scope, suppress(ClientClosed):
                while True:
                    await self.cache.next()
                    if self._refresh():
                        self._notify()
        finally:
            self._on_stop()
            await self.cache.__aexit__()
            self._stopped.set()
            self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = self._loop.event()
