"""The lease reaper ends the leases that nobody renews. There is one for each term in which this member leads (S22)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from attrs import Factory, define, field

from coord.node.core.context import Part
from coord.node.leases.lessor import Lessor

_STALL_S = 0.05
"""If a tick is later than this, the process has stalled, and its clients could not renew."""


@define(eq=False, repr=False)
class LeaseReaper(Part):
    """Decides when leases expire. The lessor has their deadlines."""

    lessor: Lessor
    after_read_index: Callable[[Callable[[], None], float], None]
    _last_tick: float = field(default=Factory(lambda reaper: reaper.clock(), takes_self=True))
    _confirming_until: float = 0.0

    async def run(self) -> None:
        """Reap until the term ends."""
        while True:
            # Several stalls between two heartbeats would count as one.
            await self.schedule.heartbeat_or_stall.wait()
            self.tick()

    def tick(self) -> None:
        """Check the leases that are due, and start a ReadIndex if some are overdue."""
        lessor = self.lessor
        now = self.clock()
        if not lessor.is_leading:
            return  # S9: the term has ended, and the cancellation is on its way
        late_s = now - self._last_tick - self.options.heartbeat_s
        self._last_tick = now
        if late_s > _STALL_S:
            # S22: clients could not renew while this process stalled, so that time does not count against them.
            lessor.stalls.add(late_s)
            self.log("lease.clock.delayed", ms=round(late_s * 1000, 1))
        lessor.leader_heard()
        if lessor.check_due() and now >= self._confirming_until and not self.machine.is_corrupt:
            # S22: the ReadIndex begins after the deadlines. Every keep-alive that arrives before it is confirmed is
            # handled first, because both share the reader's queue. Leases that end meanwhile wait for the next.
            self._confirming_until = now + self.options.request_timeout_s
            self.after_read_index(partial(self._expire, lessor.led_term, now), self._confirming_until)

    def _expire(self, term: int, asked_at: float) -> None:
        if self.lessor.is_leading and term == self.lessor.led_term == self.raft.term:
            self._confirming_until = 0.0
            self.lessor.expire(asked_at)
