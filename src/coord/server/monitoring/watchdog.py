"""Feeds the watchdog of systemd, and logs when the process was paused or is overloaded."""

from __future__ import annotations

from attrs import define, field

from coord.node.inspect.stalls import why_stalled
from coord.node.node import Node
from coord.observe.log import Log
from coord.observe.sdnotify import Notifier
from coord.observe.stalls import StallCauses
from coord.server.monitoring.overload import PERIOD_S, Overload, read_totals

_SAMPLE_INTERVAL_S = 0.09
"""The minimum interval between samples of resource usage. It is just below the default heartbeat interval, so that a
sample is taken at every tick."""
_STATUS_INTERVAL_S = 1.0
"""How often the status line that `systemctl status` shows is refreshed. Only people read it, so this is often
enough."""
_PAUSE_S = 0.4
"""A tick that is more than this late is logged, because such a pause can cost a leader its leadership."""
_DISK_STALL_S = 5.0
"""If one write to the write-ahead log takes longer than this, the node may stop feeding systemd's watchdog.
`WatchdogSec` then decides when the process is killed."""


@define
class Watchdog:
    """Feeds systemd's watchdog while the main loop ticks, unless the disk hangs and the cluster goes on without it."""

    node: Node
    notifier: Notifier
    log: Log
    stalls: StallCauses = field(factory=StallCauses)
    _overload: Overload = field(init=False)
    _next_sample: float = 0.0
    _next_check: float = 0.0
    _next_status: float = 0.0
    _next_feed: float = 0.0

    def __attrs_post_init__(self) -> None:
        self._overload = Overload(lambda count: self.node.logins.connected.busiest(count), self.log)
        now = self.node.env.clock()
        self._next_check = now + PERIOD_S
        self._next_status = now + _STATUS_INTERVAL_S
        self.stalls.sample()

    def on_tick(self, now: float, late_s: float) -> None:
        """Do the periodic monitoring work that is due: log pauses and overload, and notify systemd.

        This runs on the node's tick, because a separate timer would add a fifth to the CPU usage of an idle node.
        """
        if late_s > _PAUSE_S:
            self.log("loop.wake.delayed", **why_stalled(self.node, late_s))
        if now < self._next_sample:
            return
        self._next_sample = now + _SAMPLE_INTERVAL_S
        self.stalls.sample()
        self.log.pump()
        if now >= self._next_check:
            self._next_check = now + PERIOD_S
            self._overload.check(read_totals(now, self.node.slow.logged), self.node.context.client_times.take())
        if now >= self._next_status:
            self._next_status = now + _STATUS_INTERVAL_S
            self.notifier.status(self.status())
        if (interval_s := self.notifier.watchdog_interval_s) is not None and now >= self._next_feed:
            self._next_feed = now + interval_s / 2
            self._feed()

    def _feed(self) -> None:
        node = self.node
        writing_s = node.log_writer.writing_for_s
        # Let systemd kill the node only if the other members are making progress without it (S48, S54). If the storage
        # of all members stalls, they can still renew leases, but if they were killed, none could start again.
        if writing_s > _DISK_STALL_S and node.disk_health.is_stuck_alone:
            self.log("loop.watchdog.withheld", reason=f"a write to the Raft log has been blocked for {writing_s:.1f} s")
        else:
            self.notifier.watchdog()

    def status(self) -> str:
        """Return the line for `systemctl status`: role, progress, unreachable members, and warnings."""
        node = self.node
        role = node.raft.role.name.lower() if node.leader_id else "no leader"
        missing = node.readiness.missing()
        misses = f" misses={','.join(missing)}" if missing else ""
        if node.leader_id and (why := node.readiness.why_not_ready()) is not None:
            misses += f" ({why.text.removeprefix('etcdserver: ')})"
        state = f"{role} term={node.raft_term} commit={node.raft.log.committed} revision={node.revision}{misses}"
        return "; ".join([state, *node.warnings.values()])
