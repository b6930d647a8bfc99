"""Keeps a copy of a key range current by list and watch, on an event loop."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Self

from coord.client.core.watch_state import WatchState
from coord.client.driver import Driver
from coord.client.methods import Methods
from coord.client.recipes.outages import PAUSE_S, LimitWait, polling_at_limit
from coord.client.recipes.views.cache.state import RELIST_PAUSE_S, CacheState
from coord.client.watch import Watch
from coord.errors import ClientClosed, ResourceExhausted
from coord.runtime.loop import Nursery
from coord.types import KeyValue, prefix_end


class RangeCache:
    """The pairs of a key range, kept current by a read and a watch that starts after it.

        async with RangeCache(driver, b"api/", b"api0", None) as cache:
            while not cache.kvs:
                await cache.next()

    Entering reads the pairs, and raises what a read raises. After that, no error of the cluster is raised. During an
    outage, or when the watch needs compacted revisions, the copy stays as it is. `is_live` is then False until a new
    read succeeds. While a limit of the user refuses the watch, it reads again and again. Only one task at a time may
    wait.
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
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close_watch()

    @property
    def kvs(self) -> dict[bytes, KeyValue]:
        """The pairs by key, with all changes that have arrived."""
        if self._watch is not None:
            self._state.apply(self._watch.take())
        return self._state.kvs

    @property
    def state(self) -> CacheState:
        """The pairs and their revision."""
        return self._state

    @property
    def was_read(self) -> bool:
        """False until a read has succeeded. Empty `kvs` mean nothing before."""
        return self._state.cluster_id != 0

    @property
    def is_live(self) -> bool:
        """True while a node reports changes as they happen."""
        return self._watch is not None and self._watch.is_live

    async def next(self) -> None:
        """Wait until the pairs or `is_live` may have changed. Raises `ClientClosed`."""
        self._driver.require_own_run()
        try:
            if self._watch is not None:
                self._state.apply(await self._watch.news())
                return
            # A range that needed a longer timeout at first needs that again after a gap (S45).
            await self._read(max(self._driver.seconds(None), self._driver.seconds(self._timeout)))
            await self._follow(None)
        except ClientClosed:
            raise
        except Exception:
            # An old copy is better than none, and any error may be transient.
            if self._watch is None:
                await self._driver.loop.sleep(RELIST_PAUSE_S)
            self.close_watch()

    async def _read(self, timeout: float | None) -> None:
        found = await Methods(self._driver).range_response(self._start, range_end=self._end, timeout=timeout)
        self._state.replace(found, self._driver.core.watches.rollbacks)

    async def _follow(self, timeout: float | None) -> None:
        # The watch starts right after the revision of the read, so nothing is missed.
        watch = Watch(self._driver, WatchState(0, self._start, self._end, self._state.revision + 1), timeout)
        self._watch = await watch.__aenter__()

    def close_watch(self) -> None:
        """Stop following. The next wait reads again."""
        if self._watch is not None:
            self._watch.close(ClientClosed("the watch was closed"))
            self._watch = None


class Informer:
    """Follows the keys below a prefix in a task, and wakes the tasks that wait for a change of their view.

    `refresh` updates the view from `cache`, and returns whether it has changed. `on_stop` is called when the task ends.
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
        """Start the task. The caller has entered `cache`, and the task leaves it."""
        self._scope = self._loop.scope()
        self._stopped = self._loop.event()
        self._notify()
        self._nursery.start_soon(self._run)

    async def stop(self) -> None:
        """End the task and wait for that, even if the caller is cancelled."""
        self._scope.cancel()
        with self._loop.scope(shield=True):
            await self._stopped.wait()

    async def wait(self, is_changed: Callable[[], bool], closed_text: str) -> None:
        """Return once `is_changed` returns True. Raises `ClientClosed` if the task ends first."""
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
