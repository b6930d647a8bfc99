"""A lock that records the outcome of its block when it is released. Queue claims and job runs build on it.

`Work` is the contender, which also writes the success or the failure, and does no I/O. `WorkContext` tells it how the
block ended, as `BlockingWorkContext` does for threads.
"""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import Any, Self, cast

from attrs import define, evolve, field

from coord.client import op, requests
from coord.client.clock import ends_at
from coord.client.fence import KeyFence
from coord.client.recipes.bridge import run_steps, watched_exit
from coord.client.recipes.lease.deadline import LeaseDeadline, call_until_lost
from coord.client.recipes.lock.contender import Contender
from coord.client.recipes.lock.held import Held, HeldOnLoop
from coord.client.recipes.lock.lock import AcquirableLock, Block, BlockingOwnership, LockContext, Ownership
from coord.client.recipes.runner import run
from coord.client.requests import Request
from coord.client.responses import TxnResponse
from coord.client.steps import Steps, StepsTimeout, call
from coord.client.sync import threads
from coord.client.txn import Operation
from coord.errors import CoordError, FenceLost
from coord.loops.current import weak_task


class TimeLimitExceeded(TimeoutError):
    """The error that is stored for a queue item or a job run whose work exceeded its time limit."""

    def __init__(self, limit_s: float) -> None:
        super().__init__(f"the work exceeded its time limit of {limit_s:g} s")


@define(eq=False)
class Work(Contender):
    """The base class of queue claims and job calls: a lock contender that also records how its work ended."""

    unrecorded: list[Operation] | None = field(default=None, init=False)
    """The writes that record the work's outcome, until the cluster has confirmed them. They are safe to apply twice."""

    def clone(self, lease_deadline: LeaseDeadline) -> Self:
        """Return a fresh contender with the same arguments, whose key uses the given lease."""
        return evolve(self, lease_deadline=lease_deadline)

    @property
    def guard(self) -> KeyFence:
        """The fence for the contender's own bookkeeping writes, so that they fail once it is no longer the owner."""
        return KeyFence(self.owner_key, self.create_revision)

    @property
    def may_have_work(self) -> bool:
        """True if `leave` has writes to make besides the delete of the contender's key."""
        return self.unrecorded is not None

    def note_outcome(self, error: BaseException | None) -> None:
        """Prepare the writes, in `unrecorded`, for a block that raised `error`, or that succeeded if it is None."""
        raise NotImplementedError

    def record(self) -> Steps[None]:
        """Write the prepared outcome, retrying through outages. Raises `SessionLost` or `FenceLost`."""
        if self.unrecorded is not None:
            yield from call_until_lost(self, self._fenced(self.unrecorded))
            self.unrecorded = None

    def leave(self) -> Steps[object]:
        """Delete the contender's key, together with writing any outcome that is not yet recorded.

        Otherwise a cancellation right after the work finished would make the next owner repeat that work.
        """
        if self.unrecorded is not None:
            with suppress(FenceLost):
                # S53: including the delete of the key makes this transaction a lock release, which no rate limit
                # delays.
                yield from call(self._fenced([*self.unrecorded, op.delete(self.key)]))
            self.unrecorded = None
        return (yield from super().leave())

    def _fenced(self, writes: list[Operation]) -> Request[TxnResponse]:
        return requests.txn([], writes, [], fence=self.guard)


def end_work(block: Block[Any] | None, error: BaseException | None) -> Work | None:
    """End a block of work that raised `error`, or succeeded. Return the `Work` whose outcome is now ready to record.

    Return None if the work is lost, which leaves nothing to record. Call this in the block's own task or thread,
    because describing an exception runs the program's code.
    """
    held: Held | None = None if block is None else block.held
    if held is None or held.is_over:
        return None
    held.leave_block(error)  # recording the outcome deletes the key of an item
    work = cast("Work", held.contender)
    work.note_outcome(error)
    return work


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


class WorkContext[OwnershipT: Ownership](LockContext[OwnershipT]):
    """Holds a queue item or a job run during an `async with` block, and records the block's outcome.

    The block exits without an exception only if the cluster has recorded the success.
    """

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        block = self._block_of(weak_task(self._driver.loop.task()), None)
        try:
            # Only a success is written here. A failure is written by the release, which is shielded, so that a
            # cancellation cannot replace the work's exception.
            if (work := end_work(block, error)) is not None and error is None:
                await run(self._driver, work.record())
        except BaseException as raised:
            await super().__aexit__(type(raised), raised, raised.__traceback__)
            raise
        return await super().__aexit__(kind, error, trace)


class BlockingWorkContext[BlockingOwnershipT: BlockingOwnership](AcquirableLock[BlockingOwnershipT]):
    """Holds a queue item or a job run during a `with` block, and records the block's outcome."""

    @watched_exit
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self._record(error)
        except BaseException as raised:
            super().__exit__(type(raised), raised, raised.__traceback__)
            raise
        super().__exit__(kind, error, trace)

    def acquire(self) -> BlockingOwnershipT:
        """Raise `TypeError`. Work needs a `with` block, because only its exit shows whether the work succeeded."""
        raise TypeError(
            f"acquire() cannot be used for {self._terms.templates[0].name}: use a `with` block, which records the "
            "outcome when it exits"
        )

    async def __aenter__(self) -> BlockingOwnershipT:
        """Raise `TypeError`, because the inherited `__aexit__` would not record the outcome of the work."""
        raise TypeError(
            f"`async with` cannot be used for {self._terms.templates[0].name} with the blocking client: use a plain "
            "`with` block, or the async client from coord.connect"
        )

    def _record(self, error: BaseException | None) -> None:
        driver = self._driver
        if (work := end_work(self._block_of(threads.current_task(), None), error)) is None:
            return
        if error is None:
            run_steps(driver, work.record())
        elif isinstance(error, Exception):
            with suppress(CoordError, StepsTimeout):
                run_steps(driver, work.record(), ends_at(driver.timeout))
