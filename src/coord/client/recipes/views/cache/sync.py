"""Keeps a copy of a key range current by list and watch, for threads."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Self

from coord.client import requests
from coord.client.clock import ends_at
from coord.client.core.watch_state import WatchState
from coord.client.program import forks
from coord.client.recipes.outages import polling_at_limit
from coord.client.recipes.runner.sync import POLL_S, send_through_limit
from coord.client.recipes.views.cache.state import CATCH_UP_S, RELIST_PAUSE_S, CacheState
from coord.client.requests import RangeOptions
from coord.client.responses import Header
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.client.sync.portal import Failed
from coord.client.sync.watch import BlockingWatch
from coord.errors import ClientClosed
from coord.types import KeyValue, prefix_end


@contextmanager
def _unwrapped() -> Iterator[None]:
    try:
        yield
    except Failed as failed:
        raise failed.error from failed.error.__cause__


class BlockingRangeCache:
    """Like `RangeCache`, for threads. Only one thread at a time may wait."""

    def __init__(self, driver: BlockingDriver, start: bytes, end: bytes, timeout: float | None) -> None:
        self._driver = driver
        self._start = start
        self._end = end
        self._timeout = timeout
        self._state = CacheState()
        self._watch: BlockingWatch | None = None
        self.header = Header(0, 0, self._state.revision, 0)
        """The revision of the pairs, and the node that reported it."""
        forks.register(self)

    def reset_after_fork(self) -> None:
        """S21: the watch belongs to the parent, and a thread may have been interrupted in a change. So read again."""
        self._watch = None

    def __enter__(self) -> Self:
        with _unwrapped():
            self._read(self._timeout)
        with polling_at_limit(), _unwrapped():
            self._follow(self._timeout)
        return self

    def __exit__(self, *_: object) -> None:
        self._close_watch()

    @property
    def kvs(self) -> dict[bytes, KeyValue]:
        """The pairs by key."""
        return self._state.kvs

    @property
    def was_read(self) -> bool:
        """False until a read has succeeded. Empty `kvs` mean nothing before."""
        return self._state.cluster_id != 0

    @property
    def is_live(self) -> bool:
        """True while a node reports changes as they happen."""
        return self._watch is not None and self._watch.is_live

    def next(self, timeout: float, until: float = math.inf) -> None:
        """Wait until the pairs or `is_live` may have changed, for at most `timeout` seconds. Raises `ClientClosed`.

        A new read may take the client's timeout, but ends at `until`. Within `timeout` it might never succeed (S45).
        """
        watch = self._watch
        try:
            if watch is None:
                self._list(max(min(self._driver.timeout, until - time.monotonic()), 0.0))
            elif (batch := watch.next_or_none(timeout)) is not None:
                self._state.apply([batch])
                self.header = watch.header(self._state.revision)
        except Failed as failed:
            self._close_watch()
            if isinstance(failed.error, ClientClosed):
                raise failed.error from None
            # An old copy is better than none, and any error may be transient.
            if watch is None:
                time.sleep(min(RELIST_PAUSE_S, timeout))
        except BaseException:
            # An error from a signal handler may have come while a change was applied.
            self._close_watch()
            raise

    def _list(self, timeout: float | None) -> None:
        """Read, and start a watch after that, each within `timeout` seconds. Raises `Failed`."""
        self._read(timeout)
        self._follow(timeout)

    def _read(self, timeout: float | None) -> None:
        options: RangeOptions = {"range_end": self._end}
        request = requests.range_(self._start, options, self._driver.core.revision)
        response = send_through_limit(self._driver, request, self._driver.seconds(timeout))
        self._state.replace(response)
        self.header = response.header

    def _follow(self, timeout: float | None) -> None:
        # The watch starts right after the revision of the read, so nothing is missed.
        state = WatchState(0, self._start, self._end, self._state.revision + 1)
        watch = BlockingWatch(self._driver, state)
        watch.begin(self._driver.seconds(timeout))
        self._watch = watch

    def _close_watch(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            watch.close()


class BlockingInformer:
    """Like `Informer`, with a thread of its own. `refresh` and `on_stop` are called with `lock` held.

    `refresh` may run the program's code, such as the constructor of its settings. In the client's thread that could
    delay the renewal of leases.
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
        self.cache = BlockingRangeCache(driver, prefix, prefix_end(prefix), timeout)
        self._is_stopped = False
        self._driver = driver
        self._name = name
        self._refresh = refresh
        self._on_stop = on_stop
        self.reset_after_fork()
        self._is_behind = False
        forks.register(self)

    def reset_after_fork(self) -> None:
        """S21: a forked process has lost the thread. It starts one when the view is next used."""
        self._is_behind = True
        """The view is as old as the fork, and its next reader waits."""
        # Reentrant, because a signal handler may read the view while its thread does.
        self.lock = threads.rlock()
        """Held while the program's view is changed or read."""
        # Ctrl-C can come inside a condition's own `__enter__` and `__exit__`, so blocks take the lock itself.
        self._condition: threading.Condition | None = None
        self._is_running = False
        self._thread = 0

    @property
    def _changed(self) -> threading.Condition:
        """Needs `lock`. It is made late, because that is the lock's first use: gevent may patch after a fork."""
        if self._condition is None:
            self._condition = threading.Condition(self.lock)
        return self._condition

    def start(self) -> None:
        """Start the thread if this process has none."""
        if not self._is_running and not self._is_stopped:
            # Without a thread the view stays as it is. The next use tries again.
            with suppress(RuntimeError):
                threads.start(self._run, name=self._name)

    def resume(self) -> None:
        """Start the thread. After a fork, also wait until the view is current: once, for at most `CATCH_UP_S`."""
        self.start()
        # `refresh` may read the view, and its thread must not wait for itself.
        if self._is_behind and self._thread != threading.get_ident():
            with suppress(TimeoutError, ClientClosed, RuntimeError):
                self.wait(lambda: not self._is_behind, CATCH_UP_S, "", "")
            self._is_behind = False

    def wait(self, is_changed: Callable[[], bool], timeout: float | None, timeout_text: str, closed_text: str) -> None:
        """Return once `is_changed` returns True. Raises `TimeoutError`, or `ClientClosed` if it is stopped first."""
        until = ends_at(timeout)
        with self.lock:
            while not is_changed():
                if self._is_stopped or self._driver.is_closed:
                    raise ClientClosed(closed_text)
                left_s = until - time.monotonic()
                if left_s <= 0:
                    raise TimeoutError(f"{timeout_text} within {timeout:g} s")
                threads.require_threads()
                # A signal that comes right before a wait does not end it, and its handler runs only afterwards.
                self._changed.wait(min(left_s, POLL_S))

    def stop(self) -> None:
        """Stop following, and wake all threads."""
        with self.lock:
            self._is_stopped = True
            self._on_stop()
            self._changed.notify_all()

    def _should_run(self) -> bool:
        return not self._is_stopped

    def _run(self) -> None:
        with self.lock:
            if self._is_running:
                return
            self._is_running, self._thread = True, threading.get_ident()
        # A green thread outlives a fork. The child starts one of its own.
        fork_count = forks.count()
        try:
            while self._should_run() and forks.count() == fork_count:
                self.cache.next(POLL_S)
                with self.lock:
                    has_caught_up = self._is_behind and self.cache.is_live
                    if (self._should_run() and self._refresh()) or has_caught_up:
                        self._is_behind = self._is_behind and not has_caught_up
                        self._changed.notify_all()
        except ClientClosed:
            self.stop()
        finally:
            if forks.count() == fork_count:
                self._is_running = False
                self.cache.__exit__()
