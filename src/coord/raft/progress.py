"""What a leader knows of one follower's log, and how much it may send now."""

from __future__ import annotations

from collections import deque
from enum import Enum
from typing import Final

from attrs import define, field

_UNLIMITED: Final = 2**30


class Stage(Enum):
    """How a follower is sent the log."""

    PROBE = "probe"
    """It is not yet known where the follower's log matches the leader's. The leader sends one append at a time to find
    out."""
    REPLICATE = "replicate"
    """The follower's log matches the leader's. Appends are pipelined without waiting for replies, up to the in-flight
    limits."""
    SNAPSHOT = "snapshot"
    """The leader's log no longer holds the follower's next entry. A snapshot is on its way, and no entries are sent."""


@define(eq=False)
class Progress:
    """The state of one follower: `match` is what it acknowledged (thesis §3.5), `next_index` what it is sent next."""

    next_index: int
    heard_at: int
    """The tick in which the follower was last heard."""
    match: int = 0
    stage: Stage = Stage.PROBE
    is_paused: bool = False
    """True while a probe is unanswered. No further append is sent until the follower is heard from again."""
    commit_sent: int = 0
    """The last entry that the follower was notified of as committed."""
    commit_awaited: int = 0
    """A client of this follower is waiting for the entries up to this index to commit, so the leader sends those
    entries and their commit notification without delay."""
    is_watched: bool = False
    """True if the follower reported that it has watches or reads, whose clients would notice a delayed commit
    notification."""
    round: int = 0
    """The newest ReadIndex round that the follower answered."""
    match_at_heartbeat: int = -1
    """The value of `match` at the last heartbeat reply, or −1 if no appends were in flight then. It is used to detect
    stalled replication."""
    _window: int = _UNLIMITED
    """How many appends may be in flight. It drops to 1 after a rejection, and grows by one with each acknowledged
    append."""
    _inflight: deque[tuple[int, int]] = field(factory=deque)
    """`(last index, bytes)` of each append with entries that is not acknowledged."""
    _inflight_bytes: int = 0

    def probe(self) -> None:
        """Go back to probing for the point where the logs match, starting after the last acknowledged entry."""
        self.stage = Stage.PROBE
        self.next_index = self.match + 1
        self._reset()

    def rejected(self) -> None:
        """Go back to probing after the follower rejected an append because an earlier one was lost.

        The follower will reject the later appends too. Resending all of them each time would multiply the rejections on
        a link that reorders messages. So the window restarts small: one append is sent, then two, then four.
        """
        self._window = 1
        self.probe()

    def replicate(self) -> None:
        """Switch to pipelined replication, starting after the last acknowledged entry."""
        self.stage = Stage.REPLICATE
        self.next_index = self.match + 1
        self._reset()

    def await_snapshot(self) -> None:
        """Stop sending appends until the follower has received a snapshot."""
        self.stage = Stage.SNAPSHOT
        self._reset()

    def has_capacity(self, messages_max: int, bytes_max: int) -> bool:
        """Return True if one more append may be sent."""
        return len(self._inflight) < min(messages_max, self._window) and self._inflight_bytes < bytes_max

    def sent(self, last_index: int, size_bytes: int) -> None:
        """Record an append as in flight, and advance `next_index` past its last entry, `last_index`."""
        self._inflight.append((last_index, size_bytes))
        self._inflight_bytes += size_bytes
        self.next_index = last_index + 1

    def acknowledged(self, index: int) -> None:
        """Note that the follower holds the log durably up to `index`."""
        inflight = self._inflight
        while inflight and inflight[0][0] <= index:
            self._inflight_bytes -= inflight.popleft()[1]
            self._window += 1
        self.match = max(self.match, index)
        self.next_index = max(self.next_index, index + 1)

    def is_stalled(self) -> bool:
        """Return True if appends are in flight and none was answered since the last heartbeat.

        Call it once a heartbeat.
        """
        if not self._inflight:
            self.match_at_heartbeat = -1
            return False
        is_stalled = self.match == self.match_at_heartbeat
        self.match_at_heartbeat = self.match
        return is_stalled

    def _reset(self) -> None:
        self.is_paused = False
        self.match_at_heartbeat = -1
        self.commit_sent = 0
        self._inflight.clear()
        self._inflight_bytes = 0
