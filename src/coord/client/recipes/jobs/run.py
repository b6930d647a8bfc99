"""The run that a job's work gets, and the evidence for whether that work finished although its lock was lost.

If it did, `record_late` in `caller.py` can still record the success, so that the work is not repeated.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from itertools import count
from typing import Protocol, cast

from attrs import define, field

from coord.client.header import Header
from coord.client.recipes.lock.lock import BlockingLock, Lock, Owned
from coord.client.recipes.work import HeldWork


@define(eq=False)
class Completion:
    """The evidence for whether the work of one job run finished completely, unaffected by a loss of its lock."""

    began: Header | None = None
    """The response header of the write that recorded the start of the run."""
    is_doubtful: bool = False
    watches_loss: bool = False
    is_complete: bool | None = None
    """Whether the work is known to have finished completely; None until the work function has returned."""
    # `_sent` and `_acknowledged` count the writes with the job run's fence that were sent, and that the cluster
    # acknowledged. They are `itertools.count` objects, because the work may write from several threads, and `+=` could
    # lose an increment.
    _sent: Iterator[int] = field(factory=count)
    _acknowledged: Iterator[int] = field(factory=count)

    def note_write(self) -> None:
        """Count a write that is being sent with the run's fence."""
        next(self._sent)

    def note_acknowledged(self) -> None:
        """Count a write with the run's fence that the cluster has acknowledged."""
        next(self._acknowledged)

    def note_return(self, *, is_lost: bool) -> None:
        """Decide whether the work is complete, now that it has returned normally. Only the first call counts.

        It is complete if all its fenced writes succeeded, and it cannot have stopped early because it saw the lock was
        lost.
        """
        if self.is_complete is None:
            is_told = self.is_doubtful or (self.watches_loss and is_lost)
            self.is_complete = not is_told and next(self._sent) == next(self._acknowledged)


class _Caller(Protocol):
    completion: Completion

    def withdraw(self) -> None: ...


class OwnedRun(Owned):
    """A job run that records whether its work has seen that the lock is lost.

    Work that has seen the loss may return early, so its return cannot be taken for a success.
    """

    @property
    def id(self) -> str:
        """The id that the caller gave for this run, or for a periodic job the start of the period, as text."""
        return self._held.contender.value.decode()

    @property
    def _completion(self) -> Completion:
        return cast("_Caller", self._held.contender).completion

    @property
    def is_lost(self) -> bool:
        """True once the run's lock is lost, or may be lost; also after its block has ended."""
        if is_lost := super().is_lost:
            self._completion.is_doubtful = True
        return is_lost

    def export(self) -> str:
        """Return the run's fence as text, which another process can pass to its writes as `fence=`.

        The cluster accepts those writes until this process releases or loses the run's lock.
        """
        # Another process may now write with the exported fence, and this process cannot see whether those writes
        # succeed. So the work can no longer be proven complete if the run's lock is lost.
        self._completion.is_doubtful = True
        return super().export()


class Run(OwnedRun, Lock):
    """A run of a job; `Session.once` gives it to the work.

    It fences the writes of the work, unless the job is at-most-once. Pass it to other writes as `fence=run`.
    """

    _held: HeldWork


class BlockingRun(OwnedRun, BlockingLock):
    """A run of a job; `BlockingSession.once` gives it to the work.

    It fences the writes of the work, unless the job is at-most-once. Pass it to other writes as `fence=run`.
    """

    @property
    def lost(self) -> threading.Event:
        """An event that is set once the run's lock is lost. Threads can wait for it."""
        self._completion.watches_loss = True
        return super().lost


async def withdraw_if_cancelled(run: Run) -> None:
    """Raise the cancellation if the task was cancelled just as its run was recorded as started.

    For an at-most-once job, that record is then undone. Otherwise the job would use up its period or id, although its
    work never began.
    """
    try:
        await run._held.session.driver.loop.checkpoint_if_cancelled()
    except BaseException:
        cast("_Caller", run._held.contender).withdraw()
        raise
