"""Which periods began before the cluster was restored, so that their runs may have left no record (S50). Pure.

The cluster stores the time of the restore by a member's clock, and periods follow the caller's. Either may be wrong. So
the time is read in two ways: as it stands, and by its age on the leader's clock. The later one counts, since a repeated
run is worse than a missed one. But a time in the future must not stop a job until then. A job that meets one notes how
far it refuses, which is one further period at most.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from attrs import asdict, frozen

from coord.client.admin.locks import LocksResponse
from coord.client.recipes.workers.once.clock_skew import Skew
from coord.client.recipes.workers.once.periods import Schedule
from coord.types import KeyValue

KEY: Final = b"restored"


@frozen
class Correction:
    """What a job takes in place of a stored time that lay in the future."""

    stored_ms: int
    restored_ms: int
    """By the leader's clock."""
    until_ms: int
    """By the caller's clock."""

    def encode(self) -> bytes:
        """Return the value of the key `KEY`."""
        return json.dumps(asdict(self), separators=(",", ":")).encode()


def decode(found: Sequence[KeyValue]) -> Correction | None:
    """Return what the key `KEY` holds, or None if it is missing or holds something else."""
    with suppress(IndexError, ValueError, TypeError, KeyError, OverflowError, RecursionError):
        row = json.loads(found[0].value)
        return Correction(int(row["stored_ms"]), int(row["restored_ms"]), int(row["until_ms"]))
    return None


def unknown_until(
    of_leader: LocksResponse, noted: Correction | None, schedule: Schedule, now_s: float, skew: Skew
) -> tuple[float, Correction | None]:
    """Return up to which time of the caller periods may have run, and the correction that the job has to store."""
    stored_ms = of_leader.restored_ms
    leader_ms = of_leader.now_ms

    def by_age(time_ms: int) -> float:
        # A leader whose clock is before that time knows no age.
        return now_s - (leader_ms - time_ms) / 1000 if time_ms <= leader_ms else 0

    # A caller whose clock was far ahead may have left a correction that would stop the job too.
    if noted is not None and noted.stored_ms == stored_ms and noted.until_ms / 1000 <= schedule.next_start(now_s):
        return max(noted.until_ms / 1000, by_age(noted.restored_ms)), None
    is_caller_behind = skew.is_certain and skew.behind_s > 0 and stored_ms <= leader_ms
    if stored_ms / 1000 <= now_s or is_caller_behind:
        return max(stored_ms / 1000, by_age(stored_ms)), None
    until_s = now_s
    if stored_ms <= leader_ms:
        # This clock may be the wrong one. Then other callers had begun the next period before the restore.
        until_s = min(stored_ms / 1000, schedule.next_start(by_age(stored_ms)))
    return until_s, Correction(stored_ms, min(stored_ms, leader_ms), int(until_s * 1000))
