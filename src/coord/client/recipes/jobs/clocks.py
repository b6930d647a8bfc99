"""How far a job may trust its host's clock, and the time at which the cluster was restored. This module does no I/O.

A wrong clock is detected by comparing it with the clocks of the cluster's members. Their median decides and not any
single one, because a member may share the caller's host and clock.

Runs of periods that began before a restore may have left no record (S50). The cluster stores the time of the restore by
a member's clock, while periods follow the caller's clock, and either may be wrong. So the time is interpreted in two
ways: literally, and by how long ago it was on the leader's clock. The later result is used, because for an at-most-once
job a repeated run is worse than a missed one. But a restore time in the future must not block the job until then. A job
that finds one stores a `Correction`, which limits the refusal to at most one further period.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from attrs import asdict, frozen

from coord.client.admin.locks import LocksResponse
from coord.client.admin.overview import OverviewResponse
from coord.client.recipes.jobs.periods import Schedule
from coord.protocol.clock_skew import offset_s_in
from coord.types import KeyValue

RESTORED: Final = b"restored"
_SKEW_S_MIN: Final = 30


@frozen
class Skew:
    """How far the clock of a job's caller is ahead of or behind the cluster's. Both are 0 within the tolerance."""

    ahead_s: float = 0.0
    behind_s: float = 0.0
    is_certain: bool = False
    """True if the skew is confirmed by more than one member. With only one, that member's clock may be the wrong
    one."""
    is_ahead_of_any: bool = False

    @property
    def repeats_early_runs(self) -> bool:
        """True if this caller should run a period again if its recorded run was flagged as too early.

        A run is flagged if, by the cluster's clocks, its period had not begun yet. The flag is trusted only if neither
        the caller's clock nor any member's is behind. While another member is down, a member whose clock is behind can
        make a punctual run look early.
        """
        return not (self.is_ahead_of_any or self.behind_s)


def skew_of(ahead_of_leader_s: float, took_s: float, overview: OverviewResponse, period_s: float) -> Skew:
    """Return the skew of the caller's clock against the median of the members' clocks.

    The clock counts as wrong if it is off by more than half a period, and by more than `_SKEW_S_MIN`. The leader read
    its clock up to `took_s` later than the caller did. That is allowed for, so a slow response does not look like skew.
    """
    offsets_s = {overview.node: 0} | {one.name: 0 for one in overview.members if one.release}
    # The warnings are the only source for the clock offsets of all members that every user may read.
    for name, text in overview.warnings:
        if (warned_s := offset_s_in(text)) is not None:
            offsets_s[name] = warned_s
    leader = next((one.name for one in overview.members if one.role == "leader"), overview.node)
    ahead_s = [ahead_of_leader_s + offsets_s.get(leader, 0) - offset_s for offset_s in offsets_s.values()]
    limit_s = max(period_s / 2, _SKEW_S_MIN)
    median_s = sorted(ahead_s)[len(ahead_s) // 2]
    if median_s > limit_s:
        return Skew(median_s, is_certain=sum(one > limit_s for one in ahead_s) > 1, is_ahead_of_any=True)
    if median_s + took_s < -limit_s:
        return Skew(behind_s=-median_s - took_s, is_certain=len(ahead_s) > 1)
    return Skew(is_ahead_of_any=max(ahead_s) > limit_s)


@frozen
class Correction:
    """A job's substitute for the time at which the cluster was restored, if a wrong clock put that in the future.

    An at-most-once job refuses periods that began before a restore, so a future time would block it until then.
    """

    stored_ms: int
    restored_ms: int
    """The corrected time of the restore, in Unix milliseconds on the leader's clock."""
    until_ms: int
    """Periods that began up to this time are refused. It is in Unix milliseconds on the caller's clock."""

    def encode(self) -> bytes:
        """Encode this corrected restore time as JSON, for storing in the key `restored` under the job's prefix."""
        return json.dumps(asdict(self), separators=(",", ":")).encode()


def decode_correction(found: Sequence[KeyValue]) -> Correction | None:
    """Decode the corrected restore time that a job has stored, or return None if its key is missing or malformed."""
    with suppress(IndexError, ValueError, TypeError, KeyError, OverflowError, RecursionError):
        row = json.loads(found[0].value)
        return Correction(int(row["stored_ms"]), int(row["restored_ms"]), int(row["until_ms"]))
    return None


def unknown_until(
    of_leader: LocksResponse, noted: Correction | None, schedule: Schedule, now_s: float, skew: Skew
) -> tuple[float, Correction | None]:
    """Return the time, on the caller's clock, up to which periods may have run without leaving a record.

    Also return a new `Correction` if the job must store one. `noted` is the correction that it has stored before.
    """
    stored_ms = of_leader.restored_ms
    leader_ms = of_leader.now_ms

    def by_age(time_ms: int) -> float:
        # Convert a time from the leader's clock to the caller's, by how long ago it was. If it is in the leader's
        # future, that is unknown, and 0 is returned.
        return now_s - (leader_ms - time_ms) / 1000 if time_ms <= leader_ms else 0

    # If the job has stored a corrected time for this restore of the cluster, use it, unless it reaches beyond the start
    # of the next period. Then it was written by a caller whose clock was far ahead, and would block the job just like
    # the restore time that it corrects.
    if noted is not None and noted.stored_ms == stored_ms and noted.until_ms / 1000 <= schedule.next_start(now_s):
        return max(noted.until_ms / 1000, by_age(noted.restored_ms)), None
    is_caller_behind = skew.is_certain and skew.behind_s > 0 and stored_ms <= leader_ms
    if stored_ms / 1000 <= now_s or is_caller_behind:
        return max(stored_ms / 1000, by_age(stored_ms)), None
    until_s = now_s
    if stored_ms <= leader_ms:
        # The cluster's restore time is in the past by the leader's clock but in the future by this caller's, so this
        # caller's clock may be behind. Other callers may then have run the next period before the restore erased its
        # record, so refuse to run that period too.
        until_s = min(stored_ms / 1000, schedule.next_start(by_age(stored_ms)))
    return until_s, Correction(stored_ms, min(stored_ms, leader_ms), int(until_s * 1000))
