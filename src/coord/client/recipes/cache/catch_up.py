"""Waits until a cached range includes every write that had finished before the wait began, for `view.refresh`.

A linearizable read gives the cluster's revision, and the cache has to reach it. If no cached key was written at that
revision, no event says so. The watch is therefore asked for progress, which arrives behind the events that it covers
(S30). A cache without a watch gets there by its next read.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from coord.client.core.retry import is_at_limit
from coord.client.methods import Methods
from coord.errors import ClientClosed, CoordError, DeadlineExceeded, compacted
from coord.types import FIRST_REVISION

if TYPE_CHECKING:
    from coord.client.driver import Driver
    from coord.client.recipes.cache.contents import CacheState, Position
    from coord.client.responses import Header
    from coord.client.watch import Watch
    from coord.loops.loop import Scope

CLOSED: Final = "the view was closed"
_PAUSE_S_MIN: Final = 0.005
"""The first pause before a lagging member is asked for progress again. Each further pause is twice as long."""
_PAUSE_S_MAX: Final = 0.25


class History(NamedTuple):
    """Identifies one sequence of revisions. After a restore or a rollback, revisions mean other writes (S38, S57)."""

    cluster_id: int
    rollbacks: int


def not_caught_up(timeout: float) -> DeadlineExceeded:
    """Return the error for a view that is still behind a cluster that has answered."""
    return DeadlineExceeded(f"the view has not caught up with the cluster within {timeout:g} s")


class CatchUp:
    """The tasks that wait for one `RangeCache` to become current.

    They never change the cached pairs. The task that calls `RangeCache.next` does that, and reports here.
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
