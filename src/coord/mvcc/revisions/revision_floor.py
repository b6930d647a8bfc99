"""S55: chooses the revision at which a cluster goes on after a restore, a recovery or a resume.

Fencing tokens are revisions, so the choice must be above all that related clusters have given out. The data cannot
tell how many that were: Monday's backup knows nothing of the cluster that was restored from Tuesday's. Only the time is
common to them. So the floor is the Unix time in microseconds. No cluster makes a million revisions a second, so each
stays below the floor of any later moment.

That holds only while no cluster begins ahead of the clock. So a fixed jump must not be added "to be safe":

1. At noon, a restore begins at noon's floor.
2. At 12:01, a recovery adds 10⁹ to that. This is the floor of 12:16.
3. At 12:02, the first backup is restored again. It begins at the floor of 12:02, and the tokens fall.
"""

from __future__ import annotations

from typing import Final

from coord.mvcc.revisions.restore import JUMP

REVISIONS_PER_S: Final = 10**6
CLOCK_MIN_S: Final = 10**9
"""In 2001. An earlier clock was never set. A simulator adds this to its virtual time."""
CLOCK_MAX_S: Final = 8 * 10**9
"""In 2223. It leaves 10¹⁵ revisions below 2⁵³, up to which clients that read JSON numbers as floats are exact."""


def clock_floor(now_s: float) -> int:
    """Return the floor at a Unix time, or 0 if that time cannot be right."""
    return int(now_s * REVISIONS_PER_S) if CLOCK_MIN_S <= now_s <= CLOCK_MAX_S else 0


def first_revision(revision: int, now_s: float, jump: int = JUMP) -> int:
    """Return the revision at which a cluster goes on. `revision` is the highest that is known, `now_s` the Unix time.

    One host or one log entry must make this choice for all members. If the clock is not ahead of `revision`, it says
    nothing, and the revision rises by `jump`.
    """
    floor = clock_floor(now_s)
    return floor if floor > revision else revision + jump
