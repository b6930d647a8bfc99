"""Lazy replication: a follower that the quorum does not need gets new entries once a tick instead of at once.

A message to a follower and its answer cost both sides as much as the entry itself. So in a cluster of three, the leader
sends an entry at once to one follower, and these two commit it. The other follower gets all new entries with the next
tick, or as soon as somebody there waits for one. The guarantee is the same: a quorum has each committed entry on disk.

If an entry is not committed within a tick, a chosen follower may be slow or down. Then all members get everything at
once for two heartbeats, which shows who is there and who is fast. The same is done for one tick in each election
timeout.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from attrs import define, field

from coord.raft.progress import Progress, Stage
from coord.raft.quorum import complete_quorum
from coord.raft.state import State

_IN_TIME_PART: Final = 4


@define(eq=False)
class LazyReplication:
    """Chooses the lazy followers, once a tick."""

    _state: State
    _progress: Mapping[int, Progress]
    members: frozenset[int] = frozenset()
    """The members that get new entries only once a tick, unless somebody there waits for them."""
    _suspended_until: int = 0
    """Before this tick no follower is lazy, and the answers are timed."""
    _in_time: Counter[int] = field(factory=Counter)
    _late: Counter[int] = field(factory=Counter)
    """How many answers of each member came before and after a quorum had the entry."""
    _slow: set[int] = field(factory=set)
    _last_index: int = 0
    """The end of the log at the last tick."""

    def suspend(self) -> None:
        """Send everything to all members for two heartbeats: the leader is new, or a needed member failed."""
        self._measure(2 * self._state.options.heartbeat_ticks)

    def tick(self) -> None:
        """Choose again."""
        state = self._state
        log = self._state.log
        if log.committed < self._last_index:
            self.suspend()
        elif state.ticks >= self._suspended_until:
            self._update_slow()
            if state.ticks % state.options.election_ticks:
                self.members = self._choose()
            else:
                self._measure(1)
        self._last_index = log.last_index

    def answered(self, member: int, index: int) -> None:
        """Note that `member` holds the log up to `index`. Call this before the answer is counted."""
        if self._state.ticks < self._suspended_until:
            counts = self._in_time if index > self._state.log.committed else self._late
            counts[member] += 1

    def _measure(self, ticks: int) -> None:
        self._suspended_until = self._state.ticks + ticks
        self.members = frozenset()

    def _update_slow(self) -> None:
        """A member is slow if less than a quarter of its answers came in time. Without answers, nothing changes."""
        for member in self._in_time.keys() | self._late.keys():
            in_time = self._in_time[member]
            late = self._late[member]
            if in_time * (_IN_TIME_PART - 1) < late:
                self._slow.add(member)
            else:
                self._slow.discard(member)
        self._in_time.clear()
        self._late.clear()

    def _choose(self) -> frozenset[int]:
        """Return all members that the leader does not need for a quorum, or nobody if those that keep up are too few.

        Members that are sent each entry anyway are needed first. Among equals, the lowest id comes first. That member
        is the first to campaign when the leader dies (S10), so it should have all that is committed.
        """
        state = self._state
        progress = self._progress
        configuration = state.configuration
        heard_since = state.ticks - 2 * state.options.heartbeat_ticks
        able = [
            member
            for member in configuration.all_voters & progress.keys() - configuration.blank
            if (found := progress[member]).stage is Stage.REPLICATE
            and found.match >= self._last_index
            and found.heard_at > heard_since
        ]
        able.sort(key=lambda member: (not self._has_waiters(progress[member]), member in self._slow, member))
        needed = complete_quorum(configuration, {state.member_id}, able)
        return frozenset(progress.keys() - needed) if configuration.has_quorum(needed) else frozenset()

    def _has_waiters(self, progress: Progress) -> bool:
        return progress.is_watched or progress.commit_awaited > self._last_index
