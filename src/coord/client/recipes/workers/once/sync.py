"""A run of a job, for the blocking client."""

from __future__ import annotations

import threading

from coord.client.recipes.lock.lock import BlockingLock
from coord.client.recipes.workers.once.completion import OwnedRun


class BlockingRun(OwnedRun, BlockingLock):
    """A run of a job; `BlockingSession.once` gives it to the work.

    It fences the writes of the work, unless the job is at-most-once. Pass it to other writes as `fence=run`.
    """

    @property
    def lost(self) -> threading.Event:
        """An event that is set once the run's lock is lost. Threads can wait for it."""
        self._completion.watches_loss = True
        return super().lost
