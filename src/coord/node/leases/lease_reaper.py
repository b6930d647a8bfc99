"""The lease reaper ends the leases that nobody renews. There is one for each term in which this member leads (S22)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from attrs import Factory, define, field

from coord.node.core.context import Part
from coord.node.leases.lessor import Lessor

_STALL_S = 0.05
"""If a tick is late by more than this, the process is assumed to have stalled, so clients could not renew."""


@define(eq=False, repr=False)
class LeaseReaper(Part):
    """Decides when leases expire. The lessor has their deadlines.

    The task does all the work, because no request waits for the reaper. So this actor has no turn.
    """

    lessor: Lessor
    after_read_index: Callable[[Callable[[], None], float], None]
    _last_tick: float = field(default=Factory(lambda reaper: reaper.clock(), takes_self=True))
    _confirming_until: float = 0.0

    async def run(self) -> None:
        """Check for overdue leases at every heartbeat, until the end of the leader's term cancels this task."""
        while True:
            # Also wake right after each stall. Otherwise several stalls between two heartbeats would be measured as one
            # long stall.
            await self.schedule.heartbeat_or_stall.wait()
            self.tick()

    def tick(self) -> None:
        """Check the leases whose timers are due, and start a ReadIndex round before expiring any that are overdue."""
        lessor = self.lessor
        now = self.clock()
        if not lessor.is_leading:
            return  # S9: the term has ended, and this task is about to be cancelled
        late_s = now - self._last_tick - self.options.heartbeat_s
        self._last_tick = now
        if late_s > _STALL_S:
            # S22: clients could not renew while this process stalled, so that time does not count against them.
            lessor.stalls.add(late_s)
            self.log("lease.clock.delayed", ms=round(late_s * 1000, 1))
        lessor.leader_heard()
        if lessor.check_due() and now >= self._confirming_until and not self.machine.is_corrupt:
            # S22: expire only after a ReadIndex round that starts after the leases' deadlines. Keep-alives that arrived
            # in time are then handled first, because they share the reader's queue. Leases that become overdue during
            # the round wait for the next round.
            self._confirming_until = now + self.options.request_timeout_s
            self.after_read_index(partial(self._expire, lessor.led_term, now), self._confirming_until)

    def _expire(self, term: int, asked_at: float) -> None:
        if self.lessor.is_leading and term == self.lessor.led_term == self.raft.term:
            self._confirming_until = 0.0
            self.lessor.expire(asked_at)
