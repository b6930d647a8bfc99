"""S55: chooses the revision at which a cluster goes on after a restore, a recovery or a resume.

Fencing tokens are revisions, so the choice must be above all that related clusters have given out. The data cannot
tell how many that were: Monday's backup knows nothing of the cluster that was restored from Tuesday's. Only the time is
common to them. So the floor rises with the clock, faster than a cluster makes revisions on average, and each cluster
stays below the floor of any later moment.

That holds only while no cluster begins ahead of the clock. So a fixed jump must not be added "to be safe":

1. At noon, a restore begins at noon's floor.
2. At 12:01, a recovery adds 10⁹ to that. This is the floor of 14:46.
3. At 12:02, the first backup is restored on another host. It begins at the floor of 12:02, and the tokens fall.
"""

from __future__ import annotations

from typing import Final

from attrs import frozen

from coord.mvcc.revisions.restore import JUMP

LONG_REVISION_MIN: Final = 10**14
"""Lua's JSON rounds numbers from here on, so that its clients watch from a wrong revision."""


@frozen
class Scale:
    """Counts `per_s` revisions a second since the Unix time `zero_s`. No clock outside `min_s … max_s` is right."""

    zero_s: int
    per_s: int
    min_s: int
    max_s: int

    def floor(self, now_s: float) -> int:
        """Return the floor at a Unix time, or 0 if that time cannot be right."""
        return int((now_s - self.zero_s) * self.per_s) if self.min_s <= now_s <= self.max_s else 0


_YEAR_2026_S: Final = 1_767_225_600
SHORT: Final = Scale(_YEAR_2026_S, 10**5, _YEAR_2026_S + 86400, _YEAR_2026_S + 99 * 10**7)
"""It begins above the fixed jumps of 0.5, and ends in 2057, with 10¹² revisions left below `LONG_REVISION_MIN`."""
LONG: Final = Scale(0, 10**6, 10**9, 8 * 10**9)
"""That of release 0.6. It ends in 2223, with 10¹⁵ revisions left below 2⁵³, up to which floats are exact."""


def scale_of(revision: int) -> Scale:
    """Return the scale for a cluster whose highest known revision is this one."""
    return LONG if revision >= LONG_REVISION_MIN else SHORT


def first_revision(revision: int, now_s: float, jump: int = JUMP) -> int:
    """Return the revision at which a cluster goes on. `revision` is the highest that is known, `now_s` the Unix time.

    One host or one log entry must make this choice for all members. If the clock is not ahead of `revision`, it says
    nothing, and the revision rises by `jump`.
    """
    floor = scale_of(revision).floor(now_s)
    return floor if floor > revision else revision + jump
