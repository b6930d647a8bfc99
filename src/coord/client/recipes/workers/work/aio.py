"""Records the outcome of an `async with` block."""

from __future__ import annotations

from types import TracebackType
from typing import cast

from coord.client.recipes.locks.lock.aio import Lock, LockContext
from coord.client.recipes.locks.lock.ownership import Owned
from coord.client.recipes.runner.aio import run
from coord.client.recipes.workers.work.steps import TimeLimitExceeded, Work
from coord.runtime.current import weak_task


class HeldWork(Lock):
    """An item or a run. It is lost at its time limit, which is a failure."""

    _limit: tuple[float, float] | None = None
    """When its time is over, and how many seconds it had."""
    _is_overdue = False
    """True once a supervisor has seen its work last beyond the limit, also after another loss."""
    _has_finished = False
    """True if the work itself is over, and only cleaning up remains. That has no time limit."""

    @property
    def _is_over(self) -> bool:
        # Work that has blocked the event loop could write before a timer ends its fence.
        limit = None if self._has_finished else self._limit
        if not super()._is_over and limit and self._session.driver.now() >= limit[0]:
            error = TimeLimitExceeded(limit[1])
            cast("Work", self._contender).note_outcome(error)
            self._why_lost = str(error)
        return bool(self._why_lost)

    def _set_limit(self, limit: tuple[float, float] | None) -> None:
        self._limit = limit

    def _mark_overdue(self) -> None:
        self._is_overdue = True
        self.end("it has passed its time limit")

    def _mark_finished(self) -> None:
        self._has_finished = True


class WorkContext(LockContext[Owned]):
    """Holds a `Work`. Its block ends without an error only if the cluster has recorded the success."""

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        block = self._block_of(weak_task(self._driver.loop.task()), None)
        owned = None if block is None else block.held
        if owned is not None and not owned.is_lost:
            work = cast("Work", owned._contender)
            try:
                work.note_outcome(error)
                # A failure is recorded on leaving, where no cancellation can take the place of its error.
                if error is None:
                    await run(self._driver, work.record())
            except BaseException as raised:
                await super().__aexit__(type(raised), raised, raised.__traceback__)
                raise
        return await super().__aexit__(kind, error, trace)
