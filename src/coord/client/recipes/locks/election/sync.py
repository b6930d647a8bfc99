"""The leadership of an election, for the blocking client."""

from __future__ import annotations

from coord.client.recipes.bridge import run_steps
from coord.client.recipes.lock.lock import BlockingOwnership
from coord.errors import FenceLost
from coord.types import Revision


class BlockingLeadership(BlockingOwnership):
    """A won election; made by `BlockingSession.lead`.

    It fences the writes in its block, like a lock. Pass it to other writes as `fence=leadership`.
    Others see its value through `BlockingClient.observe`.
    """

    @property
    def value(self) -> bytes:
        """The value that observers see: the last one proclaimed, or else the one that was passed to `lead`."""
        return self._contender.value

    def proclaim(self, value: bytes) -> Revision:
        """Change the value that others see, and return the revision of the write. The fence stays the same.

        Raises `LeadershipLost`. Others never see a value that was proclaimed after the loss.
        """
        self.check()
        try:
            return run_steps(self._driver, self._contender.proclaim(value))
        except FenceLost:
            self.end("its key was deleted")
            # S24: the leadership was just marked as lost, so this raises `LeadershipLost` in place of `FenceLost`. If
            # the lease had been lost before, the error gives that reason instead of the deleted key.
            self.check()
            raise

    def resign(self) -> None:
        """Give up the leadership before the end of its block, and let the next candidate lead.

        The rest of the block must not act as the leader: calls that depend on the leadership raise. The block ends
        without an error.

        Raises `LeadershipLost` if the leadership is lost already.
        """
        self.check()
        self.leave("this leader has resigned")
