"""Chooses the revision at which a cluster continues after a restore, a recovery or a resume (S55).

Fencing tokens are revisions, so the new revision must be above all that related clusters have issued. The data cannot
tell how high that is: Monday's backup knows nothing of the cluster that was restored from Tuesday's. Only the time is
common to them. So the starting revision, or "floor", rises with the clock, faster than a cluster creates revisions on
average. Each cluster thus stays below the floor of any later moment.

That holds only while no cluster starts ahead of the clock. So a fixed jump must not be added "to be safe":

1. At noon, a restore starts at noon's floor.
2. At 12:01, a recovery adds 10⁹ to that. This is the floor of 14:46.
3. At 12:02, the first backup is restored on another host. It starts at the floor of 12:02, so its fencing tokens are
   lower than those already issued.
"""

from __future__ import annotations

from typing import Final

from attrs import frozen

from coord.mvcc.revisions.restore import JUMP

LONG_REVISION_MIN: Final = 10**14
"""The smallest revision with 15 digits. Lua's JSON library rounds numbers of this size, which makes Lua clients watch
from a wrong revision."""


@frozen
class Scale:
    """Maps the time to a minimum revision, at `per_s` revisions per second since the Unix time `zero_s`.

    A clock that shows a time outside `min_s … max_s` is assumed to be wrong.
    """

    zero_s: int
    per_s: int
    min_s: int
    max_s: int

    def floor(self, now_s: float) -> int:
        """Return the minimum starting revision at the Unix time `now_s`, or 0 if that time is implausible."""
        return int((now_s - self.zero_s) * self.per_s) if self.min_s <= now_s <= self.max_s else 0


_YEAR_2026_S: Final = 1_767_225_600
SHORT: Final = Scale(_YEAR_2026_S, 10**5, _YEAR_2026_S + 86400, _YEAR_2026_S + 99 * 10**7)
"""The default mapping from time to revision. It starts above the fixed jumps that release 0.5 made, and ends in 2057,
with 10¹² revisions left below `LONG_REVISION_MIN`."""
LONG: Final = Scale(0, 10**6, 10**9, 8 * 10**9)
"""The mapping from time to revision that release 0.6 used, kept for clusters whose revisions are already that large. It
ends in 2223, with 10¹⁵ revisions left below 2⁵³, up to which floats are exact."""


def scale_of(revision: int) -> Scale:
    """Return the time-to-revision mapping for a cluster whose highest known revision is `revision`."""
    return LONG if revision >= LONG_REVISION_MIN else SHORT


def first_revision(revision: int, now_s: float, jump: int = JUMP) -> int:
    """Return the revision at which a restored cluster starts, given the highest known `revision` and the time.

    One host or one log entry must make this choice for all members. If the revision derived from the Unix time `now_s`
    is not above `revision`, the clock is of no use, and the result is `revision + jump`.
    """
    floor = scale_of(revision).floor(now_s)
    return floor if floor > revision else revision + jump
