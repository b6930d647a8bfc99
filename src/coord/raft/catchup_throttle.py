"""Limits how fast a lagging follower is sent what it missed, while a quorum commits without it.

Sending all of it at once would keep a CPU busy. Where members and clients share CPUs, each write would then
wait. So the follower is sent four times as much as the log grows, and at least `catch_up_bytes` a tick.
"""

from __future__ import annotations

from attrs import define, field

from coord.raft.state import State

_RATE_FACTOR = 4
"""With 4, a follower catches up in a third of the time that it was down. With 1.5 it took twice that time, in which
another loss would have cost the quorum, and others waited hardly less."""


@define(eq=False)
class CatchupThrottle:
    """How much each follower may still be sent in this tick. Entries that are new in this tick do not count."""

    _state: State
    _last_index: int = 0
    """The end of the log when this tick began. Later entries are sent at once."""
    _heartbeat_index: int = 0
    _heartbeat_bytes: int = 0
    """The end of the log at the last heartbeat."""
    _allowance_bytes: int | None = None
    """For each follower and tick. None if there is no limit at present."""
    _sent_bytes: dict[int, int] = field(factory=dict)
    """For each member, in this tick. An append can exceed the allowance, and then counts in the next ticks too."""

    def start(self) -> None:
        """Begin to lead, without a limit at first."""
        self._allowance_bytes = None
        self._record_heartbeat()
        self._record_tick()

    def tick(self) -> None:
        """Renew the allowance. It depends on how much the log grew since the last heartbeat."""
        log = self._state.log
        options = self._state.options
        if self._state.ticks % options.heartbeat_ticks == 0:
            grown_bytes = log.end_bytes - self._heartbeat_bytes
            # If nothing was committed for a whole heartbeat, the quorum may need the lagging follower.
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
        """Count what `member` was sent."""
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
