"""What a job stores of its runs: a mark for each period or id, and a summary of the marks that it has pruned. No I/O.

A mark is the key with the record of the last run. That of a period also stores the period's end and its schedule.

The summary lets a job refuse to run a pruned period or id again (S50). Storing only the newest pruned period would not
be enough. If a single node and its callers share a wrong date for some hours, that period would lie in the future, and
would block the job until then. So a job stores a few spans of time, and a jump of the date remains as a gap between two
spans.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import Final

from attrs import asdict

from coord.client.recipes.jobs.periods import Schedule, start_of
from coord.client.work_keys.records import RunRecord, decode, unreadable
from coord.types import KeyValue

_PERIOD_END: Final = "period_end_s"
_SCHEDULE: Final = "schedule"
FORGOTTEN_PERIODS: Final = b"forgotten/periods"
_FORGOTTEN_IDS: Final = b"forgotten/ids/"
_SPANS_MAX: Final = 8
_DIGEST_BYTES: Final = 8
_DIGESTS_MAX: Final = 256
"""The digests of pruned ids are spread over 4096 keys, and each key keeps at most this many. A run rewrites one whole
key, so the keys must stay small."""

Span = tuple[int, int]
"""A range of a job's periods whose run records were pruned: the end times of the first and the last period, in Unix
seconds.

End times are used because, by start times, a daily period that is still running would look older than the one-minute
periods that another schedule has already pruned."""


def encode_runs(runs: Sequence[RunRecord], schedule: Schedule | None = None) -> bytes:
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


def spans_in(found: Sequence[KeyValue]) -> list[Span]:
    """Decode the spans of pruned periods from the key `FORGOTTEN_PERIODS`. There are none if it does not exist.

    Raises `ValueError` if the value is malformed, because guessing could make the job run twice.
    """
    if not found:
        return []
    with suppress(ValueError, TypeError, OverflowError, RecursionError):
        return [(int(first), int(last)) for first, last in json.loads(found[0].value)]
    raise unreadable(found[0], "periods")


def encode_spans(spans: Sequence[Span]) -> bytes:
    """Encode spans of pruned periods as the value of the key `FORGOTTEN_PERIODS`."""
    return json.dumps(spans, separators=(",", ":")).encode()


def with_periods(spans: Sequence[Span], ends: Iterable[int]) -> list[Span]:
    """Add the pruned periods that end at the Unix times `ends` to the time ranges `spans`, and return the result.

    If there are too many ranges, the two closest are merged. The very first range starts at time 0, because release 0.4
    pruned run records without recording which.
    """
    joined = list(spans)
    for end in ends:
        joined = sorted([*joined, (end if joined else 0, end)])
        if len(joined) > _SPANS_MAX:
            _, at = min((joined[at + 1][0] - joined[at][1], at) for at in range(len(joined) - 1))
            joined[at : at + 2] = [(joined[at][0], max(joined[at][1], joined[at + 1][1]))]
    return joined


def has_period(spans: Sequence[Span], end: int, now_s: float) -> bool:
    """Return whether the run record of the period that ends at `end` may have been pruned.

    `spans` are the time ranges of the pruned periods. A span that starts after both `end` and `now_s` comes from a
    wrong date, and says nothing about earlier periods.
    """
    return any(first <= max(end, now_s) and end <= last for first, last in spans)


def key_of_id(run_id: bytes) -> bytes:
    """Return the key, relative to the job's prefix, that keeps a hash of `run_id` after its run record is pruned."""
    return _FORGOTTEN_IDS + _digest(run_id).hex()[:3].encode()


def with_id(found: Sequence[KeyValue], run_id: bytes) -> bytes:
    """Append the hash of `run_id` to a stored list of the hashes of pruned run ids, and return the new value.

    `found` is the result of reading the list's key. If the list is full, its oldest hash is dropped.
    """
    return b"".join([*_digests_in(found), _digest(run_id)][-_DIGESTS_MAX:])


def has_id(found: Sequence[KeyValue], run_id: bytes) -> bool:
    """Return whether `run_id` has run before and its record was pruned, according to the list of hashes in `found`."""
    return _digest(run_id) in _digests_in(found)


def _digest(run_id: bytes) -> bytes:
    return blake2b(run_id, digest_size=_DIGEST_BYTES).digest()


def _digests_in(found: Sequence[KeyValue]) -> list[bytes]:
    return [kv.value[at : at + _DIGEST_BYTES] for kv in found for at in range(0, len(kv.value), _DIGEST_BYTES)]
