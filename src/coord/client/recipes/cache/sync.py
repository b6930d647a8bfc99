"""A copy of an interval that follows the cluster, for the blocking client."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from coord.client import forks, requests
from coord.client.clock import ends_at
from coord.client.core.retry import Failed
from coord.client.core.watch_state import WatchState
from coord.client.recipes.cache.state import CacheState
from coord.client.recipes.runner.sync import POLL_S
from coord.client.requests import RangeOptions
from coord.client.responses import Header
from coord.client.sync import threads
from coord.client.sync.watch import BlockingWatch
from coord.errors import ClientClosed
from coord.types import KeyValue, Revision, prefix_end

if TYPE_CHECKING:
    from coord.client.sync.client import BlockingClient

RELIST_PAUSE_S: Final = 0.5


class BlockingRangeCache:
    """The pairs of an interval, kept up to date as by `RangeCache`. Only one thread at a time may wait.

    with BlockingRangeCache(client, b"api/", b"api0", None) as live:
        while not live.kvs:
            live.next(1.0)
    """

    def __init__(self, client: BlockingClient, start: bytes, end: bytes, timeout: float | None) -> None:
        self._calls = client._driver
        self._start = start
        self._end = end
        self._timeout = timeout
        self._mirror = CacheState()
        self._watch: BlockingWatch | None = None
        self._header = Header(0, 0, self._mirror.revision, 0)
        forks.register(self)

    def reset_after_fork(self) -> None:
        """S21: the watch belongs to the parent, and a thread may have been interrupted in a change. So read again."""
        self._watch = None

    def __enter__(self) -> Self:
        try:
            self._list(self._timeout)
        except Failed as failed:
            raise failed.error from failed.error.__cause__
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._forget()

    @property
    def kvs(self) -> dict[bytes, KeyValue]:
        """The pairs by key."""
        return self._mirror.kvs

    @property
    def revision(self) -> Revision:
        """The revision of the pairs, or a later one at which they were the same."""
        return self._mirror.revision

    @property
    def header(self) -> Header:
        """The revision, and the node that reported it."""
        return self._header

    @property
    def is_live(self) -> bool:
        """True while a node reports changes as they happen."""
        return self._watch is not None and self._watch.is_live

    def next(self, timeout: float) -> None:
        """Wait until the pairs or `is_live` may have changed, for at most `timeout` seconds. Raises `ClientClosed`."""
        watch = self._watch
        try:
            if watch is None:
                self._list(timeout)
            elif (batch := watch.next_or_none(timeout)) is not None:
                self._mirror.take([batch])
                self._header = watch.header(self.revision)
        except Failed as failed:
            self._forget()
            if isinstance(failed.error, ClientClosed):
                raise failed.error from None
            # An old copy is better than none, and any error may pass.
            if watch is None:
                time.sleep(min(RELIST_PAUSE_S, timeout))
        except BaseException:
            # An error from a signal handler may have interrupted the taking of a change.
            self._forget()
            raise

    def _list(self, timeout: float | None) -> None:
        """Read, and start a watch after that, within `timeout` seconds in all. Raises `Failed`."""
        seconds = self._calls.seconds(timeout)
        deadline = time.monotonic() + seconds
        options: RangeOptions = {"range_end": self._end}
        response = self._calls.send_wrapped(requests.range_(self._start, options, self._calls.core.revision), seconds)
        self._mirror.listed(response)
        self._header = response.header
        # The watch starts right after the revision of the read, so nothing is missed.
        state = WatchState(0, self._start, self._end, self.revision + 1)
        watch = BlockingWatch(self._calls, state)
        watch.begin(max(deadline - time.monotonic(), 0.0))
        self._watch = watch

    def _forget(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            watch.close()


class Following:
    """Keeps the pairs below a prefix up to date, and wakes threads when what they see has changed.

    `take` looks at the pairs, and returns whether there is news. It is called with `news` held.
    """

    def __init__(
        self,
        client: BlockingClient,
        prefix: bytes,
        timeout: float | None,
        name: str,
        take: Callable[[], bool],
        on_end: Callable[[], object] = bool,
    ) -> None:
        self.live = BlockingRangeCache(client, prefix, prefix_end(prefix), timeout)
        self.is_over = False
        self._calls = client._driver
        self._name = name
        self._take = take
        self._on_end = on_end
        self.reset_after_fork()
        forks.register(self)

    def reset_after_fork(self) -> None:
        """S21: a forked process has no thread that follows. It starts one when the object is next used."""
        # Reentrant, because a signal handler may look while its thread does.
        self.news = threading.Condition(threading.RLock())
        """Held while the program's view is changed or read."""
        self._is_running = False

    @property
    def kvs(self) -> dict[bytes, KeyValue]:
        """The pairs by key."""
        return self.live.kvs

    def start(self) -> None:
        """Start the thread if this process has none."""
        if not self._is_running and not self.is_over:
            # Without a thread the view stays as it is. The next use tries again.
            with suppress(RuntimeError):
                threads.start(self._run, name=self._name)

    def wait(self, is_changed: Callable[[], bool], timeout: float | None, late: str, closed: str) -> None:
        """Return once `is_changed` returns True. Raises `TimeoutError` with `late`, or `ClientClosed` with `closed`."""
        until = ends_at(timeout)
        with self.news:
            while not is_changed():
                if self.is_over or self._calls.is_closed:
                    raise ClientClosed(closed)
                left_s = until - time.monotonic()
                if left_s <= 0:
                    raise TimeoutError(f"{late} within {timeout:g} s")
                threads.require_threads()
                # A signal that comes right before a wait does not end it, and its handler runs only afterwards.
                self.news.wait(min(left_s, POLL_S))

    def end(self) -> None:
        """Stop following, and wake all threads."""
        with self.news:
            self.is_over = True
            self._on_end()
            self.news.notify_all()

    def _goes_on(self) -> bool:
        return not self.is_over

    def _run(self) -> None:
        with self.news:
            if self._is_running:
                return
            self._is_running = True
        try:
            while self._goes_on():
                self.live.next(POLL_S)
                with self.news:
                    if self._goes_on() and self._take():
                        self.news.notify_all()
        except ClientClosed:
            self.end()
        finally:
            self._is_running = False
            self.live.__exit__(None, None, None)
