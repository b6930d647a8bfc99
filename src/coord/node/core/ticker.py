"""Generates a node's ticks. An idle node sleeps through the ticks in which nothing is due.

Waking up for every tick would be most of an idle node's CPU cost. Raft still gets every tick, because the skipped ones
are delivered before the next message is handled. If that message brings work, the sleep is cut short, so that the next
tick comes on time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio
from attrs import define, field

from coord.node.core.options import TICKS_PER_HEARTBEAT
from coord.raft.core import Raft

_STALL_PASSES: Final = 5
"""After a stall, yield to the scheduler this many times before ticking, so that the sockets are read first.

Otherwise Raft could time out on heartbeats that have arrived but are still unread (S11)."""
_IDLE_TICKS: Final = 3
"""The node starts to skip ticks only after this many ticks without work.

By then, even the followers that are updated just once per tick have all entries, and know that they are committed."""


@define(eq=False)
class Ticker:
    """Calls `on_tick(is_heartbeat, late_s)` for each tick that is not slept through."""

    raft: Raft
    clock: Callable[[], float]
    tick_s: float
    sleep_s_max: float
    """The longest time between two calls of `on_tick`. If it is shorter than a tick, no tick is skipped."""
    on_tick: Callable[[bool, float], None]
    is_idle: Callable[[], bool]
    """Returns True if no part of the node, apart from Raft, is waiting for a tick or a deadline."""
    work_done: Callable[[], int]
    """Returns a counter that changes whenever a log entry is appended or applied, or a range is read. A change shows
    that the node is not idle."""
    skipped: list[float] = field(factory=list)
    """The due times of the ticks that the node is sleeping through, the latest first."""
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
                # The process has just stalled, so sleep through no ticks: the cause of a stall can be diagnosed only
                # right after it.
                quiet = 0
            self.skipped[:] = [now + ticks * self.tick_s for ticks in range(quiet, 0, -1)]
            self._sleep = trio.CancelScope(deadline=began + (quiet + 1) * self.tick_s)
            with self._sleep:
                await trio.sleep_forever()
            # Lateness is measured from the previous tick, because the process may have stalled while handling that
            # tick.
            due_at = self._sleep.deadline - (began - ticked_at)
            if trio.current_time() - due_at > self.tick_s:
                for _ in range(_STALL_PASSES):
                    await trio.lowlevel.checkpoint()
            ticked_at = trio.current_time()
            self.catch_up()
            self._since_heartbeat += 1
            # Stay in step with Raft's heartbeats, so that an idle leader wakes only once for them and for its own
            # heartbeat jobs.
            is_heartbeat = self._since_heartbeat >= TICKS_PER_HEARTBEAT or self.raft.ticks_to_heartbeat == 1
            if is_heartbeat:
                self._since_heartbeat = 0
            self.on_tick(is_heartbeat, ticked_at - due_at)

    def catch_up(self) -> bool:
        """Give Raft the ticks that were skipped while the node slept. This is the first turn of each loop pass."""
        now = self.clock()
        while self.skipped and self.skipped[-1] <= now:
            self.skipped.pop()
            self._since_heartbeat += 1
            self.raft.tick()
        return False

    def end_sleep_if_busy(self) -> bool:
        """Stop skipping ticks if this pass of the loop has brought work. This is the last turn of each pass."""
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
