"""Keeps a copy of a key range current by list and watch, for tasks and for threads."""

from __future__ import annotations

import math
import threading
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, Self

from coord.client.core.retry import is_at_limit, is_refusal
from coord.client.core.watch_state import WatchState
from coord.client.driver import Driver
from coord.client.log import LOG, show
from coord.client.methods import Methods
from coord.client.recipes.cache.contents import RELIST_PAUSE_S, CacheState, Position
from coord.client.recipes.outages import PAUSE_S, LimitWait, polling_at_limit
from coord.client.responses import Header
from coord.client.watch import Watch
from coord.errors import ClientClosed, CoordError, DeadlineExceeded, ResourceExhausted, compacted
from coord.loops.loop import Event, Nursery, Scope
from coord.types import FIRST_REVISION, KeyValue

if TYPE_CHECKING:
    from coord.client.sync.driver import BlockingDriver


CLOSED: Final = "the view was closed"
_PAUSE_S_MIN: Final = 0.005
"""The first pause before a lagging member is asked for progress again. Each further pause is twice as long."""
_PAUSE_S_MAX: Final = 0.25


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


class History(NamedTuple):
    """Identifies one sequence of revisions. After a restore or a rollback, revisions mean other writes (S38, S57)."""

    cluster_id: int
    rollbacks: int


def not_caught_up(timeout: float) -> DeadlineExceeded:
    """Return the error for a view that is still behind a cluster that has answered."""
    return DeadlineExceeded(f"the view has not caught up with the cluster within {timeout:g} s")


class CatchUp:
    """The tasks that wait for one `RangeCache` to include every finished write, for `view.refresh`.

    A linearizable read gives the cluster's revision, and the cache has to reach it. If no cached key was written at
    that revision, no event says so. The watch is therefore asked for progress, which arrives behind the events that it
    covers (S30). A cache without a watch gets there by its next read.

    The waiting tasks never change the cached pairs. The task that calls `RangeCache.next` does that, and reports here.
    """

    def __init__(self, driver: Driver, start: bytes, state: CacheState) -> None:
        self._driver = driver
        self._start = start
        self._state = state
        self._watch: Watch | None = None
        self._history: History | None = None
        """The history of the last read. It is None until this process has read the range (S21)."""
        self._denial: Exception | None = None
        """The error with which the cluster has last refused the permission to read the range."""
        self._calls: set[Scope] = set()
        self._news = driver.loop.parking_lot()
        self._question: tuple[Scope, int] | None = None
        """The scope of the one task that is asking for progress on behalf of all, and the revision that it needs."""

    def note_read(self, header: Header) -> None:
        """Record that the cache has read its range."""
        self._history = self._history_of(header.cluster_id)

    def note_denial(self, error: Exception) -> None:
        """Fail the waiting tasks, because the cluster refuses to let the cache read its range."""
        self._denial = error
        self._news.unpark_all()

    def note_news(self, watch: Watch | None) -> None:
        """Wake the waiting tasks, because the cached pairs or the cache's `watch` may have changed."""
        self._watch = watch
        if self._question is not None:
            scope, revision = self._question
            if self._state.revision >= revision or watch is None or not watch.is_live:
                scope.cancel()
        self._news.unpark_all()

    def close(self) -> None:
        """End all waits with `ClientClosed`."""
        for scope in tuple(self._calls):
            scope.cancel()

    async def wait(self, timeout: float, deadline: float) -> Position:
        """Wait until the cache includes every write that has finished by now, and return its position then.

        Raises the errors of a read with this `timeout`, and `DeadlineExceeded` if the cache is behind at `deadline`.
        """
        loop = self._driver.loop
        with loop.scope() as call:
            self._calls.add(call)
            try:
                # Read a single key, because a node has to walk a whole range even to count its keys.
                found = await Methods(self._driver).range_response(self._start, count_only=True, timeout=timeout)
                with loop.scope(deadline=deadline):
                    await self._reach(self._history_of(found.header.cluster_id), found.header.revision)
                    return self._state.position
                raise not_caught_up(timeout)
            finally:
                self._calls.discard(call)
        raise ClientClosed(CLOSED)

    async def _reach(self, history: History, revision: int) -> None:
        earlier_denial = self._denial
        pause_s = _PAUSE_S_MIN
        while not self._includes(history, revision):
            if self._denial is not None and self._denial is not earlier_denial:
                raise self._denial
            watch = self._watch
            if watch is not None and self._is_stuck(watch):
                # End the watch as a compaction would, so that the cache reads its range again.
                watch.close(compacted(FIRST_REVISION))
                self._watch = None
            elif watch is not None and not watch.is_live:
                # Nothing reports that a node has refused to resume the watch, so look again after a while.
                with self._driver.loop.within(_PAUSE_S_MAX):
                    await self._news.park()
            elif watch is None or self._question is not None or _has_brought(watch, revision):
                await self._news.park()
            else:
                await self._ask(watch, revision, pause_s)
                pause_s = min(2 * pause_s, _PAUSE_S_MAX)

    def _history_of(self, cluster_id: int) -> History:
        return History(cluster_id, self._driver.core.watches.rollbacks)

    def _is_of_current_history(self) -> bool:
        return self._history == self._history_of(self._driver.core.cluster_id)

    def _includes(self, history: History, revision: int) -> bool:
        if self._history == history:
            return self._state.revision >= revision
        # Revisions of two histories cannot be compared. But if the cache has the current history, that one began after
        # the caller had read `revision`, so the cache's read is the later of the two.
        return self._is_of_current_history()

    def _is_stuck(self, watch: Watch) -> bool:
        """Return whether the watch follows a lost history, or a per-user limit keeps it from resuming (S53)."""
        return not self._is_of_current_history() or (watch._refusal is not None and is_at_limit(watch._refusal))

    async def _ask(self, watch: Watch, revision: int, pause_s: float) -> None:
        """Ask the watch for progress, and then pause. `note_news` ends both early if they have become pointless."""
        loop = self._driver.loop
        try:
            with loop.scope() as scope:
                self._question = scope, revision
                try:
                    await watch.request_progress()
                except ClientClosed:
                    raise
                except CoordError:
                    # The caller asks again while it has time, and the cache replaces a watch that has ended.
                    pause_s = _PAUSE_S_MAX
                await loop.sleep(pause_s)
        finally:
            # Let another task take over, also if this one was cancelled or has timed out.
            self._question = None
            self._news.unpark_all()


def _has_brought(watch: Watch, revision: int) -> bool:
    """Return whether the watch has received `revision`, so that the cache only has to apply it."""
    return bool(watch.arrived) and watch.arrived[-1].revision >= revision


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
