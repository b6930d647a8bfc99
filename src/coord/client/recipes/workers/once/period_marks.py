"""Writes the records of runs. Those that mark a period also say which schedule it belongs to. Pure."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final

from attrs import asdict

from coord.client.layout.records import RunRecord, decode
from coord.client.recipes.workers.once.periods import Schedule, start_of
from coord.types import KeyValue

_PERIOD_END: Final = "period_end_s"
_SCHEDULE: Final = "schedule"


def encode(runs: Sequence[RunRecord], schedule: Schedule | None = None) -> bytes:
    """Return the value that holds some records. The mark of a period also has its end and its schedule."""
    more = {_PERIOD_END: end_of(runs[0].id, schedule), _SCHEDULE: schedule.title} if schedule else {}
    return json.dumps([asdict(run) | more for run in runs], separators=(",", ":")).encode()


def end_of(period: str, schedule: Schedule) -> int:
    """Return the Unix time at which a period ends."""
    return int(schedule.next_start(start_of(period, schedule.zone)))


def is_by(mark: KeyValue, schedule: Schedule) -> bool:
    """Return whether a run with this schedule is known to have written a mark. `decode` must have accepted that."""
    return any(row.get(_SCHEDULE) == schedule.title for row in json.loads(mark.value))


def is_by_older_release(mark: KeyValue, end_s: int) -> bool:
    """Return whether 0.5 has written a mark, for a period with this end. `decode` must have accepted that."""
    return any(_SCHEDULE not in row and row.get(_PERIOD_END) == end_s for row in json.loads(mark.value))


def period_end_of(mark: KeyValue, schedule: Schedule) -> int:
    """Return when a mark's period ends. 0.4 does not store that, so `schedule` stands in. Raises `ValueError`."""
    (run,) = decode([mark])
    stored = json.loads(mark.value)[0].get(_PERIOD_END)
    return stored if type(stored) is int else int(schedule.next_start(run.began_ms / 1000))
