"""Encodes the records of job runs. This module does no I/O.

A period's mark is the key with the record of its last run. It also stores the period's end and its schedule.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final

from attrs import asdict

from coord.client.recipes.jobs.periods import Schedule, start_of
from coord.client.work_keys.records import RunRecord, decode
from coord.types import KeyValue

_PERIOD_END: Final = "period_end_s"
_SCHEDULE: Final = "schedule"


def encode(runs: Sequence[RunRecord], schedule: Schedule | None = None) -> bytes:
    """Encode run records as JSON.

    Pass `schedule` for the key that stores a period's last run. The period's end and the schedule are then added to the
    record.
    """
    more = {_PERIOD_END: end_of(runs[0].id, schedule), _SCHEDULE: schedule.title} if schedule else {}
    return json.dumps([asdict(run) | more for run in runs], separators=(",", ":")).encode()


def end_of(period: str, schedule: Schedule) -> int:
    """Return the Unix time at which a period ends."""
    return int(schedule.next_start(start_of(period, schedule.zone)))


def is_by(mark: KeyValue, schedule: Schedule) -> bool:
    """Return whether the run record in `mark` says that it was written under `schedule`.

    The caller must already have validated the value with `decode`.
    """
    return any(row.get(_SCHEDULE) == schedule.title for row in json.loads(mark.value))


def is_by_older_release(mark: KeyValue, end_s: int) -> bool:
    """Return whether the run record in `mark` was written by release 0.5, for a period that ends at `end_s`.

    Such a record stores the period's end but no schedule. The caller must already have validated the value with
    `decode`.
    """
    return any(_SCHEDULE not in row and row.get(_PERIOD_END) == end_s for row in json.loads(mark.value))


def period_end_of(mark: KeyValue, schedule: Schedule) -> int:
    """Return the Unix time at which a period ends, given the key `mark` with the record of its last run.

    Records of release 0.4 do not store the end, so for them it is computed from `schedule` and the start of the run.
    Raises `ValueError` if the record is malformed.
    """
    (run,) = decode([mark])
    stored = json.loads(mark.value)[0].get(_PERIOD_END)
    return stored if type(stored) is int else int(schedule.next_start(run.began_ms / 1000))
