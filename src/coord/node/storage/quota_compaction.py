"""Lets the leader compact the oldest history when a store is nearly full (`auto-compaction-before-quota`).

There is no way to know in advance how much space a compaction frees, so this works in rounds: compact the oldest third
of the revisions, wait until the space is freed, and check the sizes again.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from coord.limits import QUOTA_CLEAR_RATIO, QUOTA_NEAR_RATIO
from coord.mvcc.slicing import Steps
from coord.node.core.context import Part
from coord.node.storage.compactor import Compactor
from coord.node.storage.heavy_writers import newest_keys, team_of
from coord.node.storage.quota import QuotaMonitor
from coord.node.storage.repacker import Repacker

_RETRY_S = 1.0
"""How long to wait before the next attempt, after proposing a compaction (the proposal may be lost) or finding no
history left to compact."""
_SEARCH_INTERVAL_S = 60.0
_SEARCHED_RATIO = 1 / 8
"""The fraction of the store's bytes that is read when searching for the users who are filling it."""


@define(eq=False, repr=False)
class QuotaCompaction(Part):
    """Decides when to compact to stay below the quota. `propose` is called with the revision to compact at."""

    quota: QuotaMonitor
    compactor: Compactor
    repacker: Repacker
    propose: Callable[[int], None]
    _mark: float = QUOTA_NEAR_RATIO
    """The fraction of the quota in use at which a series of compaction rounds starts."""
    _last_revision: int = 0
    """The store's revision when the current series of compactions to free space started, or 0 if none is running. The
    series never compacts beyond this revision."""
    _compacted: int = 0
    _proposed: int = 0
    _removing: int = 0
    """How many compactions have not freed their space yet."""
    _removed_at: float = 0.0
    _resumes_at: float = 0.0
    _search: Steps[None] | None = None
    _searches_at: float = 0.0

    def turn(self) -> bool:
        """Start the next round of compaction, if one is due.

        Return True while the search for the users who are filling the store has more work to do.
        """
        if self.machine.compact_revision > self._compacted:
            self._compacted = self.machine.compact_revision
            if self._compacted == self._proposed:
                self._log_if_early()
            self._removing += 1
            self.compactor.after_removal(self._on_removed)
        elif not self._removing:
            # Ignore size reports from before the last compaction finished. They would make us discard more history for
            # space that is already free.
            self._decide(self.quota.fullest(reported_after=self._removed_at + _RETRY_S))
        if self._search is not None and next(self._search, self) is self:
            self._search = None
        return self._search is not None

    def _name_team(self) -> Steps[None]:
        machine = self.machine
        size_bytes = int((self.quota.in_use_bytes + self.store.overlay_bytes) * _SEARCHED_RATIO)
        keys = yield from newest_keys(self.store, machine.compact_revision, machine.revision, size_bytes)
        team = yield from team_of(machine.auth, keys)
        self.quota.note_early_compaction()
        if team is not None:
            self.log("compaction.history.filled", users=list(team.users), percent=round(100 * team.share))

    def _log_if_early(self) -> None:
        revision = self._compacted
        retention = self.options.compaction_retention
        made_ms = self.machine.times.time_ms(revision)
        age_ms = max(self.env.wall_clock() * 1000 - made_ms, 0) if made_ms else None
        is_periodic = self.options.compaction_mode == "periodic"
        kept = (age_ms or 0) / 1000 if is_periodic else self.machine.revision - revision
        # A retention of 0 keeps everything.
        if not retention or kept < retention:
            self.log(
                "compaction.history.dropped",
                revision=revision,
                age_ms=age_ms,
                retention_ms=retention * 1000 if retention and is_periodic else None,
                retention_revisions=int(retention) if retention and not is_periodic else None,
            )
            if self._search is None and self.clock() >= self._searches_at:
                self._search = self._name_team()
                self._searches_at = self.clock() + _SEARCH_INTERVAL_S

    def _on_removed(self) -> None:
        self._removing -= 1
        self._removed_at = self._resumes_at = self.clock()
        self.compactor.wake()

    def _decide(self, share: float) -> None:
        if share < QUOTA_NEAR_RATIO:
            self._mark = QUOTA_NEAR_RATIO
            self._last_revision = 0
            return
        if self.clock() < self._resumes_at or (share < self._mark and not self._last_revision):
            return
        # A pending repack may free enough space, so wait for it if there is still room, or if the alarm is on and
        # writes are refused anyway.
        if not self.repacker.is_idle and (share < QUOTA_CLEAR_RATIO or self.quota.is_raised()):
            return
        self._last_revision = self._last_revision or self.machine.revision
        self._resumes_at = self.clock() + _RETRY_S
        if (revisions := self._last_revision - self._compacted) > 0:
            self._proposed = self._compacted + (revisions + 2) // 3
            self.propose(self._proposed)
        else:
            # All history is compacted, and the live data alone is above the threshold. Watches need some history, so
            # raise the threshold to leave history half of the remaining space.
            self._mark = min((1 + share) / 2, QUOTA_CLEAR_RATIO)
            self._last_revision = 0
            if share < self._mark:
                self._resumes_at = 0.0
