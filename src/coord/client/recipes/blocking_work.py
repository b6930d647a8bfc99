"""Queue claims and job runs for threads: the blocking side of `work.py` and `jobs/run.py`.

It has a file of its own, so that an async program does not load the blocking client.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from types import TracebackType

from coord.client.clock import ends_at
from coord.client.recipes.bridge import run_steps, watched_exit
from coord.client.recipes.jobs.run import OwnedRun
from coord.client.recipes.lock.lock import AcquirableLock, BlockingLock, BlockingOwnershipT
from coord.client.recipes.work import end_work
from coord.client.steps import StepsTimeout
from coord.client.sync import threads
from coord.errors import CoordError


class BlockingWorkContext(AcquirableLock[BlockingOwnershipT]):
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


class BlockingRun(OwnedRun, BlockingLock):
    """A run of a job; `BlockingSession.once` gives it to the work.

    It fences the writes of the work, unless the job is at-most-once. Pass it to other writes as `fence=run`.
    """

    @property
    def lost(self) -> threading.Event:
        """An event that is set once the run's lock is lost. Threads can wait for it."""
        self._completion.watches_loss = True
        return super().lost
