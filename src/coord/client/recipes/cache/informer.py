"""Keeps a cached prefix current in the background, and wakes those who wait for a change."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from coord.client.clock import ends_at
from coord.client.driver import Driver
from coord.client.recipes.cache.contents import CATCH_UP_S, CachedRange, Position
from coord.client.recipes.cache.range_cache import CLOSED, BlockingRangeCache, RangeCache, not_caught_up
from coord.client.sync import threads
from coord.client.sync.threads import POLL_S
from coord.errors import ClientClosed
from coord.loops.loop import Nursery
from coord.system import forks, real_time
from coord.types import prefix_end

if TYPE_CHECKING:
    from coord.client.sync.driver import BlockingDriver


class Informer:
    """Keeps a `RangeCache` of a prefix current in a background task, and wakes tasks that wait for a change.

    `refresh` is called with `cache` after each update. It rebuilds the owner's view, and returns whether that has
    changed. `on_stop` is called when the background task ends.
    """

    def __init__(
        self,
        driver: Driver,
        nursery: Nursery,
        prefix: bytes,
        timeout: float | None,
        refresh: Callable[[CachedRange], bool],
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
                    if self._refresh(self.cache):
                        self._notify()
        finally:
            self._on_stop()
            await self.cache.__aexit__()
            self._stopped.set()
            self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = self._loop.event()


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
        refresh: Callable[[CachedRange], bool],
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
        return not self._is_stopped and self._refresh(self.cache)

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
