"""Keeps a copy of a key range current by list and watch, for threads."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Self

from coord.client.clock import ends_at
from coord.client.driver import Driver
from coord.client.recipes.cache.catch_up import CLOSED, not_caught_up
from coord.client.recipes.cache.contents import CATCH_UP_S, CacheState, Position
from coord.client.recipes.cache.range_cache import RangeCache
from coord.client.responses import Header
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.client.sync.portal import POLL_S
from coord.errors import ClientClosed
from coord.system import forks, real_time
from coord.types import KeyValue, prefix_end


class BlockingRangeCache:
    """The blocking form of a `RangeCache`: a local copy of a key range.

    The copy changes only during a call of `next` or `poll`, except that `poll` may leave a read running, which replaces
    `kvs` with a new dict. Only one thread at a time may make those calls.
    """

    def __init__(self, driver: BlockingDriver, start: bytes, end: bytes, timeout: float | None) -> None:
        self._driver = driver
        self._state = CacheState()
        self._new_cache = partial(RangeCache, start=start, end=end, timeout=timeout, state=self._state)
        self._inner: RangeCache | None = None

    def __enter__(self) -> Self:
        try:
            self._driver.run(lambda driver: self._on(driver).__aenter__())
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        # A forked child that has not used the client has nothing to close, and `_own` would start the client.
        if self._driver._started_portal is not None and (inner := self._own()) is not None:
            self._driver.post(inner.close)

    def _own(self) -> RangeCache | None:
        """Return the underlying `RangeCache`, or None if there is none or it was inherited through a fork.

        S21: a child process cannot use its parent's watch, and has to read the range again.
        """
        inner = self._inner
        return inner if inner is not None and inner._driver.core is self._driver.portal.core else None

    def _on(self, driver: Driver) -> RangeCache:
        if self._inner is None or self._inner._driver is not driver:
            self._inner = self._new_cache(driver)
        return self._inner

    @property
    def kvs(self) -> dict[bytes, KeyValue]:
        """The cached key-value pairs, by key."""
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
        return (inner := self._own()) is not None and inner.is_live

    @property
    def header(self) -> Header:
        """A response header with the revision of the cached pairs, and the ids of the cluster and the watched node."""
        watch = self._inner and self._inner._watch
        node = (watch and watch.header()) or Header(self._state.cluster_id, 0, self._state.revision, 0)
        return Header(node.cluster_id, node.member_id, self._state.revision, node.raft_term)

    def next(self, timeout: float, idle: threading.Lock | None = None) -> None:
        """Wait up to `timeout` seconds until the cached pairs or `is_live` may have changed. Raises `ClientClosed`.

        If the range must be read again, that read is limited only by its own timeout. With a short `timeout`, a large
        read might never finish (S45). `Portal.run` explains `idle`.
        """

        async def wait(driver: Driver) -> None:
            cache = self._on(driver)
            with driver.loop.scope(deadline=math.inf if cache._watch is None else driver.now() + timeout):
                await cache.next()

        self._driver.run(wait, idle=idle)

    def poll(self, timeout: float) -> None:
        """Apply the changes that have arrived, or wait up to `timeout` seconds for some. Raises `ClientClosed`.

        Unlike `next`, this always returns in time. If the range must be read again, that goes on in the background.
        """

        async def wait(driver: Driver) -> None:
            cache = self._on(driver)
            portal = self._driver._started_portal
            with driver.loop.within(timeout):
                # A destructor's call runs on an event loop of its own, which has no background tasks.
                await (cache.next_in(portal.nursery) if portal and portal.driver is driver else cache.next())

        self._driver.run(wait)


class BlockingInformer:
    """Keeps a cached prefix current from a dedicated thread, and wakes the threads that wait for a change.

    `refresh` and `on_stop` are called with `lock` held. `refresh` may run the program's code, such as the constructor
    of its settings class. That is why it does not run on the client's thread, where it could delay the renewal of
    leases.
    """

    def __init__(
        self,
        driver: BlockingDriver,
        prefix: bytes,
        timeout: float | None,
        name: str,
        refresh: Callable[[], bool],
        on_stop: Callable[[], object] = lambda: None,
    ) -> None:
        self.cache = BlockingRangeCache(driver, prefix or b"\0", prefix_end(prefix), timeout)
        self._is_stopped = False
        self._driver = driver
        self._name = name
        self._refresh = refresh
        self._on_stop = on_stop
        self.reset_after_fork()
        self._is_behind = False
        forks.register(self)

    def reset_after_fork(self) -> None:
        """Reset the thread state in a forked child, which starts a new thread when the view is next used (S21)."""
        self._is_behind = True
        """True after a fork, until the view has caught up with the cluster. The next reader waits briefly for that."""
        # The lock is reentrant, because a signal handler may read the view on a thread that is already reading it.
        self.lock = threads.rlock()
        """Held while the program's view is changed or read."""
        self._changed = threads.event()
        self._is_running = False
        self._thread = 0

    def start(self) -> None:
        """Start the thread that updates the view, unless it is already running in this process, or was stopped."""
        forks.count()
        if not self._is_running and not self._is_stopped:
            # If no thread can be started, the view just stays stale, and its next use tries again.
            with suppress(RuntimeError):
                threads.start(self._run, threads.idle_lock(), name=self._name)

    def resume(self) -> None:
        """Make sure that the update thread is running.

        On the first call after a fork, also wait up to `CATCH_UP_S` until the view is current.
        """
        self.start()
        # Do not wait on the update thread itself. It gets here if `refresh` reads the view, and would wait for itself.
        if self._is_behind and self._thread != threading.get_ident():
            with suppress(TimeoutError, ClientClosed, RuntimeError):
                self.wait(lambda: not self._is_behind, CATCH_UP_S, "", "")
            self._is_behind = False

    def wait(self, is_changed: Callable[[], bool], timeout: float | None, timeout_text: str, closed_text: str) -> None:
        """Wait until `is_changed` returns True. Raises `TimeoutError`, or `ClientClosed` if the view is closed."""
        until = ends_at(timeout)
        changed = self._changed
        while not is_changed():
            if self._is_stopped or self._driver.is_closed:
                raise ClientClosed(closed_text)
            if (left_s := until - real_time.monotonic()) <= 0:
                raise TimeoutError(f"{timeout_text} within {timeout:g} s")
            threads.require_threads()
            changed.wait(min(left_s, POLL_S))
            changed = self._changed

    def catch_up(self, position: Callable[[], Position], timeout: float | None) -> None:
        """Wait until the program's view includes every write that has finished by now.

        `position` returns how much of the cache the view shows. Raises the errors of a read, and `ClientClosed`.
        """
        seconds = self._driver.seconds(timeout)
        deadline = self._driver.now() + seconds

        async def wait(driver: Driver) -> Position:
            if driver.core is not self._driver.core:
                raise RuntimeError(
                    "a view cannot be refreshed on the client's own thread, or while the program is exiting"
                )
            # Check again on the client's thread, because `stop` only ends the waits that have begun there.
            self._require_open()
            return await self.cache._on(driver).catch_up.wait(seconds, deadline)

        self._require_open()
        self.start()
        needed = self._driver.run_call(wait, seconds)
        # The cache is current now, but the update thread may not have passed that on to the view yet.
        try:
            self.wait(lambda: position() >= needed, deadline - self._driver.now(), "", CLOSED)
        except TimeoutError:
            raise not_caught_up(seconds) from None

    def _require_open(self) -> None:
        if self._is_stopped:
            raise ClientClosed(CLOSED)

    def stop(self) -> None:
        """Stop updating the view, close its watch, and wake all threads that are waiting for it."""
        forks.count()
        with self.lock:
            self._is_stopped = True
            self._on_stop()
            self._changed.set()
        self.cache.__exit__()

    def _refresh_unless_stopped(self) -> bool:
        return not self._is_stopped and self._refresh()

    def _run(self, idle: threading.Lock) -> None:
        with self.lock:
            if self._is_running:
                return
            self._is_running, self._thread = True, threading.get_ident()
        # Exit the loop in a forked child. Unlike a real thread, a greenlet survives a fork, and the child starts its
        # own.
        fork_count = forks.count()
        try:
            while not self._is_stopped and forks.count() == fork_count:
                self.cache.next(POLL_S, idle)
                with self.lock:
                    has_caught_up = self._is_behind and self.cache.is_live
                    if self._refresh_unless_stopped() or has_caught_up:
                        self._is_behind = self._is_behind and not has_caught_up
                        changed = self._changed
                        self._changed = threads.event()
                        changed.set()
        except ClientClosed:
            self.stop()
        finally:
            if forks.count() == fork_count:
                self._is_running = False
                self.cache.__exit__()
