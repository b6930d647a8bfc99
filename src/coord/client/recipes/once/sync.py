"""A run of a job, for the blocking client."""

from __future__ import annotations

from coord.client.recipes.lock.sync import BlockingLock


class BlockingRun(BlockingLock):
    """A run of a job; `BlockingSession.once` gives it to the work. Pass it to writes as `fence=run`, like a lock."""

    @property
    def id(self) -> str:
        """The id, or the start of the period."""
        return self._contender.value.decode()
