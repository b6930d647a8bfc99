"""Detects a wrong clock on a job's host by comparing it with the clocks of the cluster's members.

The median of the members decides and not any single one, because a member may share the caller's host and clock.
"""

from __future__ import annotations

from typing import Final

from attrs import frozen

from coord.client.admin.overview import OverviewResponse
from coord.protocol.clock_skew import offset_s_in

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
