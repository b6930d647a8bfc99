"""Counts a node's ticks. An idle node sleeps through those in which nothing is due.

Waking for every tick would be most of an idle node's cost. Raft still gets each tick: those that were slept through are
counted before the next message is handled. If that message brings work, the next tick comes on time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio
from attrs import define, field

from coord.node.core.options import TICKS_PER_HEARTBEAT
from coord.raft.core import Raft

_STALL_PASSES: Final = 5
"""Passes after a stall in which readers read the sockets, before a tick is counted (S11)."""
_IDLE_TICKS: Final = 3
"""So many ticks after the last work, lazy followers have the entries and know that they are committed."""


@define(eq=False)
class Ticker:
    """Calls `on_tick(is_heartbeat, late_s)` for each tick that is not slept through."""

    raft: Raft
    clock: Callable[[], float]
    tick_s: float
    sleep_s_max: float
    """`on_tick` is called at least this often, or for each tick."""
    on_tick: Callable[[bool, float], None]
    is_idle: Callable[[], bool]
    """Returns True if nothing waits for a tick or a deadline, apart from Raft."""
    work_done: Callable[[], int]
    """Returns a number that changes with each request."""
    skipped: list[float] = field(factory=list)
    """When the ticks are due that the node sleeps through, the latest first."""
    _sleep: trio.CancelScope = field(factory=trio.CancelScope)
    _work_seen: int = 0
    _idle_ticks: int = 0
    _since_heartbeat: int = 0

    async def run(self) -> None:
        """Tick until cancelled."""
        ticked_at = trio.current_time()
        while True:
            now = self.clock()
            quiet = self._quiet_ticks()
            began = trio.current_time()
            if began - ticked_at > self.tick_s:
                quiet = 0  # the cause of a stall can be found only just after it
            self.skipped[:] = [now + ticks * self.tick_s for ticks in range(quiet, 0, -1)]
            self._sleep = trio.CancelScope(deadline=began + (quiet + 1) * self.tick_s)
            with self._sleep:
                await trio.sleep_forever()
            # Counted from the last tick, because the process may have stalled in the middle of that.
            due_at = self._sleep.deadline - (began - ticked_at)
            if trio.current_time() - due_at > self.tick_s:
                for _ in range(_STALL_PASSES):
                    await trio.lowlevel.checkpoint()
            ticked_at = trio.current_time()
            self.catch_up()
            self._since_heartbeat += 1
            # In step with Raft's heartbeats, so that an idle leader wakes once for both.
            is_heartbeat = self._since_heartbeat >= TICKS_PER_HEARTBEAT or self.raft.ticks_to_heartbeat == 1
            if is_heartbeat:
                self._since_heartbeat = 0
            self.on_tick(is_heartbeat, ticked_at - due_at)

    def catch_up(self) -> bool:
        """Count the ticks that were slept through. This is the first turn of a pass."""
        now = self.clock()
        while self.skipped and self.skipped[-1] <= now:
            self.skipped.pop()
            self._since_heartbeat += 1
            self.raft.tick()
        return False

    def end_sleep_if_busy(self) -> bool:
        """Let the next tick come on time, if this pass has brought work. This is the last turn of a pass."""
        if self.skipped and (self.raft.quiet_ticks < len(self.skipped) or self._has_work()):
            self._sleep.deadline -= len(self.skipped) * self.tick_s
            self.skipped.clear()
        return False

    def _quiet_ticks(self) -> int:
        self._idle_ticks = 0 if self._has_work() else self._idle_ticks + 1
        self._work_seen = self.work_done()
        if self._idle_ticks < _IDLE_TICKS:
            return 0
        return max(0, min(self.raft.quiet_ticks, int(self.sleep_s_max / self.tick_s) - 1))

    def _has_work(self) -> bool:
        return self.work_done() != self._work_seen or not self.is_idle()
