"""A leader whose disk is stuck hands over, but only to members whose disks have shown themselves faster (S48).

Heartbeats need no disk, so nobody else would campaign, and this member's clients would wait forever. But members often
share their storage. Then an election takes three slow syncs, in which nobody renews a lease, and gains nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import define, field

from coord.errors import ApiError, DecodeError
from coord.limits import SLOW_DISK_REMEMBERED_S
from coord.mvcc.auth.store import SYSTEM
from coord.node.core.context import Part
from coord.node.election import Election
from coord.node.inspect.report import read_report
from coord.node.peers.fan_out import Answer, FanOut
from coord.node.reads.readiness import Readiness
from coord.node.storage.disk_health import DiskHealth
from coord.node.storage.recent_max import RecentMax
from coord.protocol.entries import encode_entry
from coord.protocol.ops import EntryKind, Method
from coord.raft.quorum import quorum_value

_MARGIN: Final = 3
"""The leader's write must take so many times as long as the slowest recent one of the others."""
_SYNCS_MIN: Final = 4
"""The others must finish so many syncs in a row meanwhile. One may have been the last before all disks stalled."""
_SLOW_TIMEOUTS_MAX: Final = 3
"""A longer wait for the others was an outage or a catch-up. It must not keep a hung leader in office for minutes."""


@define(eq=False, repr=False)
class DiskHandover(Part):
    """Times how long a quorum of the others takes to sync an entry, and compares. It lasts for one term."""

    disk: DiskHealth
    readiness: Readiness
    fan_out: FanOut
    election: Election
    propose: Callable[[bytes], bool]
    _checked_at: float = 0.0
    _next_try: float = 0.0
    _timed_index: int = 0
    _timed_s: float | None = None
    """For how long a quorum of the others has lacked the entry at `_timed_index`. None once they have it."""
    _others_s: RecentMax = field(factory=lambda: RecentMax(SLOW_DISK_REMEMBERED_S))
    _syncs: int = 0
    """How often the others have synced since the current write of this member's log began."""

    def turn(self) -> bool:
        """Compare the disks, about once a heartbeat."""
        now = self.clock()
        options = self.options
        if now < self._checked_at + options.heartbeat_s / 2:
            return False
        # A stall of this member says nothing of the others.
        self._time_others(min(now - self._checked_at, 2 * options.heartbeat_s), now)
        self._checked_at = now
        log_s = self.disk.log_writer().writing_for_s
        others_s = self._others_s.at(now)
        if log_s < options.heartbeat_s:
            self._syncs = 0
        elif self._timed_s is None and self._syncs < _SYNCS_MIN and log_s >= _MARGIN * others_s:
            self._probe()
        stuck_s = max(options.election_s, _MARGIN * others_s)
        if now < self._next_try:
            return False
        if log_s >= stuck_s and self._syncs >= _SYNCS_MIN:
            self._next_try = now + options.election_s
            self._hand_over(log_s)
        elif self._store_s >= stuck_s:
            self._next_try = now + options.election_s
            with suppress(ApiError):
                self.fan_out.ask(SYSTEM, Method.MEMBER_REPORT, [], self._compare_stores)
        return False

    @property
    def _store_s(self) -> float:
        """For how long a flush has held up writes. It does so only once apply waits for it."""
        return self.disk.flush_worker.busy_for_s if self.readiness.is_behind else 0.0

    def _time_others(self, passed_s: float, now: float) -> None:
        raft = self.raft
        heard = {member: match for member, (match, is_active, _) in raft.progress().items() if is_active}
        if not raft.configuration.has_quorum(set(heard)):
            self._timed_s = 0.0
            self._syncs = 0
            return
        if self._timed_s is not None:
            self._timed_s += passed_s
            self._others_s.add(min(self._timed_s, _SLOW_TIMEOUTS_MAX * self.options.election_s), now)
            if quorum_value(raft.configuration, heard) < self._timed_index:
                return
            self._timed_s = None
            self._syncs += 1
        if raft.log.last_index > self._timed_index:
            self._timed_index = raft.log.last_index
            self._timed_s = 0.0

    def _probe(self) -> None:
        """Give the others an empty entry to sync. Without clients that write, they would have nothing to show."""
        if self.propose(encode_entry(EntryKind.NOOP, None, b"")):
            self._timed_index = self.raft.log.last_index + 1
            self._timed_s = 0.0

    def _compare_stores(self, answers: list[Answer]) -> None:
        """The log shows nothing of the others' stores. One good store is enough, since this member's log counts."""
        store_s = self._store_s
        configuration = self.raft.configuration
        if not store_s:
            return
        for answer in answers:
            with suppress(DecodeError):
                report = read_report(answer.result)
                is_faster = not report.problem and _MARGIN * report.flush_ms <= store_s * 1000
                if is_faster and answer.member in configuration.voters - configuration.blank - {self.member_id}:
                    self._hand_over(store_s, answer.member)
                    return

    def _hand_over(self, stuck_s: float, to: int = 0) -> None:
        if self.election.hand_over(to):
            self.log("raft.leader.stuck", ms=round(stuck_s * 1000, 1))
            self.wake()
