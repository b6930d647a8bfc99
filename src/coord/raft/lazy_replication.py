"""Lazy replication: a follower that the quorum does not need gets new entries once per tick instead of at once.

A message to a follower and its reply cost both sides as much as the entry itself. So in a cluster of three, the leader
sends an entry immediately to only one follower, and these two commit it. The other, "lazy" follower gets all new
entries with the next tick, or as soon as one of its clients waits for one. Safety is unchanged: a quorum has each
committed entry on disk.

If an entry is not committed within a tick, a chosen follower may be slow or down. Lazy replication is then suspended
for two heartbeats, which shows which followers are alive and fast. It is also suspended for one tick per election
timeout, to refresh that measurement.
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
    """Decides at each tick which followers are lazy, meaning that they get new entries in one batch per tick."""

    _state: State
    _progress: Mapping[int, Progress]
    members: frozenset[int] = frozenset()
    """The lazy followers. They get new entries only once per tick, unless they have watches or a waiting client, or the
    unsent entries no longer fit into one append."""
    _suspended_until: int = 0
    """Until this tick, all followers get entries immediately, and the leader measures which of them reply fast."""
    _in_time: Counter[int] = field(factory=Counter)
    _late: Counter[int] = field(factory=Counter)
    """For each member, how many acknowledgements arrived after the entry was already committed. `_in_time` counts those
    that arrived before."""
    _slow: set[int] = field(factory=set)
    _last_index: int = 0
    """The end of the log at the last tick."""

    def suspend(self) -> None:
        """Send entries to all followers immediately for two heartbeats, as after an election or a broken link."""
        self._measure(2 * self._state.options.heartbeat_ticks)

    def tick(self) -> None:
        """Choose the lazy followers for the next tick, or suspend lazy replication if commits are falling behind."""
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
        """Record whether `member` acknowledged `index` before it was committed.

        Call this before updating the commit index.
        """
        if self._state.ticks < self._suspended_until:
            counts = self._in_time if index > self._state.log.committed else self._late
            counts[member] += 1

    def _measure(self, ticks: int) -> None:
        self._suspended_until = self._state.ticks + ticks
        self.members = frozenset()

    def _update_slow(self) -> None:
        """Mark a member as slow if less than a quarter of its acknowledgements arrived before the entry was committed.

        A member that sent no acknowledgements keeps its previous status.
        """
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
        """Return the followers that the quorum does not need, or none if too few followers are keeping up.

        The quorum is filled first with followers that have waiting clients, since they are sent each entry immediately
        anyway, and then with fast ones. Ties go to the lowest id. That member is the first to campaign when the leader
        dies (S10), so it should have all committed entries.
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
