"""Compares a caller's clock with those of the members. No single clock decides, because a caller may share its host."""

from __future__ import annotations

import re
from typing import Final

from attrs import frozen

from coord.client.admin.overview import OverviewResponse

_SKEW_S_MIN: Final = 30
_SKEW_WARNING: Final = re.compile(r"its clock is (\d+) s (ahead of|behind) ")
"""Only this warning of the overview gives the clocks of all members, to any user and since 0.3."""


@frozen
class Skew:
    """How far a caller's clock is ahead of the cluster's, or behind it. Both are 0 unless the clock is wrong."""

    ahead_s: float = 0.0
    behind_s: float = 0.0
    is_certain: bool = False
    """False if only one member says so. Then that member's clock may be the wrong one."""
    is_ahead_of_any: bool = False

    @property
    def repeats_early_runs(self) -> bool:
        """True if no clock is behind. A member that is behind makes a timely run look early while another is down."""
        return not (self.is_ahead_of_any or self.behind_s)


def skew_of(ahead_of_leader_s: float, took_s: float, overview: OverviewResponse, period_s: float) -> Skew:
    """A clock is wrong if it differs from the median by half a period, and at least by `_SKEW_S_MIN`.

    The leader has read its clock up to `took_s` after the caller. So a slow answer makes no clock look wrong.
    """
    offsets_s = {overview.node: 0} | {one.name: 0 for one in overview.members if one.release}
    for name, text in overview.warnings:
        if match := _SKEW_WARNING.match(text):
            offsets_s[name] = -int(match[1]) if match[2] == "behind" else int(match[1])
    leader = next((one.name for one in overview.members if one.role == "leader"), overview.node)
    ahead_s = [ahead_of_leader_s + offsets_s.get(leader, 0) - offset_s for offset_s in offsets_s.values()]
    limit_s = max(period_s / 2, _SKEW_S_MIN)
    median_s = sorted(ahead_s)[len(ahead_s) // 2]
    if median_s > limit_s:
        return Skew(median_s, is_certain=sum(one > limit_s for one in ahead_s) > 1, is_ahead_of_any=True)
    if median_s + took_s < -limit_s:
        return Skew(behind_s=-median_s - took_s, is_certain=len(ahead_s) > 1)
    return Skew(is_ahead_of_any=max(ahead_s) > limit_s)
