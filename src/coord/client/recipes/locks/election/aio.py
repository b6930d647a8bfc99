"""The leadership of an election, for the async client."""

from __future__ import annotations

from coord.client.recipes.locks.lock.ownership import Ownership
from coord.client.recipes.runner import run
from coord.errors import FenceLost
from coord.types import Revision


class Leadership(Ownership):
    """A won election; made by `Session.lead`.

    It fences the writes in its block, like a lock. Pass it to other writes as `fence=leadership`.
    Others see its value through `Client.observe`.
    """

    @property
    def value(self) -> bytes:
        """The value that observers see: the last one proclaimed, or else the one that was passed to `lead`."""
        return self._contender.value

    async def proclaim(self, value: bytes) -> Revision:
        """Change the value that others see, and return the revision of the write. The fence stays the same.

        Raises `LeadershipLost`. Others never see a value that was proclaimed after the loss.
        """
        self.check()
        try:
            return await run(self._session.driver, self._contender.proclaim(value))
        except FenceLost:
            self.end("its key was deleted")
            # S24: the leadership was just marked as lost, so this raises `LeadershipLost` in place of `FenceLost`. If
            # the lease had been lost before, the error gives that reason instead of the deleted key.
            self.check()
            raise

    async def resign(self) -> None:
        """Give up the leadership before the end of its block. The block is cancelled, and ends without an error.

        The next candidate is elected only after that, so two leaders never work at the same time. Called from another
        task, this returns when the block has ended. Called inside the block, it does not return.

        Raises `LeadershipLost` if the leadership is lost already.
        """
        self._session.driver.require_own_run()
        self.check()
        await self._resign("this leader has resigned")
