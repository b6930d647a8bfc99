"""The async context manager for a queue claim or a job run, which records whether its block succeeded."""

from __future__ import annotations

from types import TracebackType
from typing import cast

from coord.client.recipes.lock.held import HeldOnLoop
from coord.client.recipes.lock.lock import LockContext, OwnershipT
from coord.client.recipes.runner import run
from coord.client.recipes.workers.work.steps import TimeLimitExceeded, Work
from coord.loops.current import weak_task


class HeldWork(HeldOnLoop):
    """A claimed queue item or a job run. If it exceeds its time limit, it counts as lost, and as a failed attempt."""

    _limit: tuple[float, float] | None = None
    """The time limit as (deadline on the event loop's clock, allowed seconds), or None if there is no limit."""
    is_overdue = False
    """True once a supervisor has seen the work exceed its time limit, even if it was already lost for another
    reason."""
    has_finished = False
    """True if the work itself has finished and only cleanup remains, to which the time limit does not apply."""

    @property
    def is_over(self) -> bool:
        """True once the work is lost, released, or past its time limit."""
        # Check the time limit on every access. Work that has blocked the event loop could otherwise still write with
        # its fence, before the timer task gets to run.
        limit = None if self.has_finished else self._limit
        if not super().is_over and limit and self.session.driver.now() >= limit[0]:
            error = TimeLimitExceeded(limit[1])
            cast("Work", self.contender).note_outcome(error)
            self.why_lost = str(error)
        return bool(self.why_lost)

    def set_limit(self, limit: tuple[float, float] | None) -> None:
        """Set the time limit, or remove it."""
        self._limit = limit

    def mark_overdue(self) -> None:
        """End the work, because it has exceeded its time limit."""
        self.is_overdue = True
        self.end("the work exceeded its time limit")

    def mark_finished(self) -> None:
        """Stop the time limit, because only cleanup remains."""
        self.has_finished = True


class WorkContext(LockContext[OwnershipT]):
    """Holds a queue item or a job run during an `async with` block, and records the block's outcome.

    The block exits without an exception only if the cluster has recorded the success.
    """

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        block = self._block_of(weak_task(self._driver.loop.task()), None)
        owned = None if block is None else block.held
        if owned is not None and not owned.is_over:
            owned.leave_block(error)  # recording the outcome deletes the key of an item
            work = cast("Work", owned.contender)
            try:
                work.note_outcome(error)
                # Only a success is written here. A failure is written by the release, which is shielded, so that a
                # cancellation cannot replace the work's exception.
                if error is None:
                    await run(self._driver, work.record())
            except BaseException as raised:
                await super().__aexit__(type(raised), raised, raised.__traceback__)
                raise
        return await super().__aexit__(kind, error, trace)
