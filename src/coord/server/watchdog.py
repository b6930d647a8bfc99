"""Feeds the watchdog of systemd, and logs when the process was paused or is overloaded."""

from __future__ import annotations

import trio
from attrs import define, field

from coord.node.node import Node
from coord.observe.log import Log
from coord.observe.sdnotify import Notifier
from coord.observe.stalls import StallCauses
from coord.server.overload import PERIOD_S, Overload, busy_s

_TICK_S = 0.1
_STATUS_EVERY_TICKS = 10
_DISK_STALL_S = 5.0


@define
class Watchdog:
    """Feeds systemd's watchdog while the loop turns, the disk answers and the ticks come."""

    node: Node
    notifier: Notifier
    log: Log
    stalls: StallCauses = field(factory=StallCauses)

    async def run(self) -> None:
        """Run until cancelled."""
        interval_s = self.notifier.watchdog_interval_s
        next_feed = last = trio.current_time()
        ticks = 0
        overload = Overload(lambda count: self.node.logins.connected.busiest(count), self.log)
        next_check = last + PERIOD_S
        while True:
            self.stalls.sample()
            await trio.sleep(_TICK_S)
            now = trio.current_time()
            late_s = now - last - _TICK_S
            last = now
            if late_s > 5 * _TICK_S:
                self.log("loop.wake.delayed", **self.node.why_stalled(late_s))
            self.log.pump()
            if now >= next_check:
                next_check = now + PERIOD_S
                overload.check(now, busy_s())
            ticks += 1
            if ticks % _STATUS_EVERY_TICKS == 0:
                self.notifier.status(self.status())
            if interval_s is not None and now >= next_feed:
                next_feed = now + interval_s / 2
                self._feed()

    def _feed(self) -> None:
        # This uses the node's clock, because Trio's differs from it by a random number of days.
        writing_s = self.node.log_writer.writing_for_s(self.node.env.clock())
        if writing_s > _DISK_STALL_S:
            self.log("loop.watchdog.withheld", reason=f"the log has been writing for {writing_s:.1f} s")
        else:
            self.notifier.watchdog()

    def status(self) -> str:
        """Return one line for `systemctl status`: what this member does, and which members it misses."""
        node = self.node
        role = node.raft.role.name.lower() if node.leader_id else "no leader"
        missing = node.readiness.missing()
        misses = f" misses={','.join(missing)}" if missing else ""
        return f"{role} term={node.raft_term} commit={node.raft.log.committed} revision={node.revision}{misses}"
