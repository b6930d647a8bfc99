"""A run of a job, for the async client."""

from __future__ import annotations

from coord.client.recipes.lock.aio import Lock


class Run(Lock):
    """A run of a job; `Session.once` gives it to the work. Pass it to writes as `fence=run`, like a lock."""

    @property
    def id(self) -> str:
        """The id, or the start of the period."""
        return self._contender.value.decode()
