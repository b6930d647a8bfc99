"""Limits how fast a lagging follower is sent the entries that it missed, while a quorum commits without it.

Sending the whole backlog at once would keep a CPU busy, and would delay every write on hosts where members and clients
share CPUs. So the backlog is sent at four times the rate at which the log grows, and at no less than `catch_up_bytes`
per tick.
"""

from __future__ import annotations

from attrs import define, field

from coord.raft.state import State

_RATE_FACTOR = 4
"""The backlog is sent this many times as fast as the log grows. With 4, a follower catches up in a third of the time
that it was down. With 1.5 it took twice its downtime, during which another failure would have cost the quorum, and the
latency of writes was hardly better."""


@define(eq=False)
class CatchupThrottle:
    """Tracks how many bytes of backlog each follower may still be sent in this tick.

    New entries are never held back.
    """

    _state: State
    _last_index: int = 0
    """The log's last index when the current tick began. Entries after it are new, and are never throttled."""
    _heartbeat_index: int = 0
    _heartbeat_bytes: int = 0
    """The log's `end_bytes` at the last heartbeat, from which the growth of the log since then is computed."""
    _allowance_bytes: int | None = None
    """How many bytes each follower may be sent per tick, or None while throttling is off."""
    _sent_bytes: dict[int, int] = field(factory=dict)
    """The bytes sent to each member in this tick. If an append exceeds the allowance, the excess is carried over to the
    following ticks."""

    def start(self) -> None:
        """Reset the throttle when this member becomes leader. Throttling is off at first."""
        self._allowance_bytes = None
        self._record_heartbeat()
        self._record_tick()

    def tick(self) -> None:
        """Start a new tick. Once per heartbeat, recompute the allowance from how much the log has grown."""
        log = self._state.log
        options = self._state.options
        if self._state.ticks % options.heartbeat_ticks == 0:
            grown_bytes = log.end_bytes - self._heartbeat_bytes
            # Turn throttling off if the log is idle, or if entries have stayed uncommitted for a whole heartbeat
            # interval. In the second case, the quorum may need the lagging follower.
            is_free = grown_bytes == 0 or log.committed < self._heartbeat_index
            rate_bytes = _RATE_FACTOR * grown_bytes // options.heartbeat_ticks
            self._allowance_bytes = None if is_free else max(options.catch_up_bytes, rate_bytes)
            self._record_heartbeat()
        self._record_tick()

    def may_send(self, member: int, index: int) -> bool:
        """Return True if `member` may be sent the entry at `index` now."""
        allowance = self._allowance_bytes
        return allowance is None or index > self._last_index or self._sent_bytes.get(member, 0) < allowance

    def sent(self, member: int, size_bytes: int) -> None:
        """Count `size_bytes` against the allowance of `member` for this tick."""
        if self._allowance_bytes is not None:
            self._sent_bytes[member] = self._sent_bytes.get(member, 0) + size_bytes

    def _record_heartbeat(self) -> None:
        log = self._state.log
        self._heartbeat_index = log.last_index
        self._heartbeat_bytes = log.end_bytes

    def _record_tick(self) -> None:
        self._last_index = self._state.log.last_index
        allowance = self._allowance_bytes
        if allowance is None:
            self._sent_bytes.clear()
        else:
            self._sent_bytes = {
                member: sent - allowance for member, sent in self._sent_bytes.items() if sent > allowance
            }
