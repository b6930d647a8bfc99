"""Finds the periods that began before the cluster was restored, whose runs may have left no record (S50). No I/O.

The cluster stores the time of the restore by a member's clock, while periods follow the caller's clock, and either may
be wrong. So the time is interpreted in two ways: literally, and by how long ago it was on the leader's clock. The later
result is used, because for an at-most-once job a repeated run is worse than a missed one. But a restore time in the
future must not block the job until then. A job that finds one stores a `Correction`, which limits the refusal to at
most one further period.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from attrs import asdict, frozen

from coord.client.admin.locks import LocksResponse
from coord.client.recipes.jobs.clock_skew import Skew
from coord.client.recipes.jobs.periods import Schedule
from coord.types import KeyValue

KEY: Final = b"restored"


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


def decode(found: Sequence[KeyValue]) -> Correction | None:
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
