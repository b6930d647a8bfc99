"""The keys of a job, and the records of its runs. Pure. `ui/views/runs.js` reads them too."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from attrs import asdict, evolve, fields, frozen

from coord.client import op, requests
from coord.client.responses import ranges_of
from coord.client.steps import Steps, call
from coord.client.txn import Key, key_bytes
from coord.protocol.locks import is_contender
from coord.types import KeyValue

NAME_BYTES_MAX: Final = 256
RUNS: Final = b"runs"
SCHEDULE: Final = b"schedule"
LOCK: Final = b"lock/"
RUNNING: Final = "running"
SUCCEEDED: Final = "succeeded"
FAILED: Final = "failed"
LOST: Final = "lost"
MISSED: Final = "missed its start deadline"
"""The error of a period in which no run began in time. Its status is `FAILED`, which every release shows and counts."""


@frozen
class RunRecord:
    """A run of a job; see `Session.once`."""

    id: str
    """The id that the caller gave this run, or for a periodic job the start of its period."""
    client: str
    """The name of the client that executed this run of the job."""
    fence: int
    """The fencing token of the run. It is 0 for a period that had no run because of `start_within`, and `began_ms` is
    then the period's firing."""
    began_ms: int
    """When the run began, as Unix time on the clock of the client that ran it."""
    took_ms: int
    """How long the run took. It is 0 while the run is in progress, and for a lost run."""
    status: str
    """`running`, `succeeded`, `failed`, or `lost` if it lost its lock before it had recorded its end."""
    error: str
    """For a failed run: the command's exit status, or the class name of the exception. For a period that had no run:
    `missed its start deadline`."""
    is_early: bool
    """True if the run began before its period did, because the client's clock was far ahead of the cluster's."""


@frozen
class Due:
    """When a periodic job has to run again, in Unix time by the cluster's clock. Each run writes it as it begins."""

    schedule: str
    """The job's schedule as text, such as `every 3600s` or `cron 0 3 * * *`."""
    next_ms: int
    """When the job's next period begins, and so its next run is due, in Unix milliseconds."""
    overdue_ms: int
    """The Unix time, in milliseconds, after which the job counts as overdue if no further run has begun."""
    written_ms: int
    """When the run that stored this schedule began, in Unix milliseconds, or 0 if a new job's late caller stored it.

    If the job has a newer run, it was made by a client of release 0.4, which does not update the stored schedule."""
    zone: str = ""
    """The name of the schedule's time zone. It is empty in records written by release 0.5."""

    def encode(self) -> bytes:
        """Return this record as JSON, which is the value of the job's `schedule` key."""
        return json.dumps(asdict(self), separators=(",", ":")).encode()


def decode_due(found: Sequence[KeyValue]) -> Due | None:
    """Decode when a job is next due from its `schedule` key, or return None if the key is missing or malformed."""
    with suppress(IndexError, ValueError, TypeError, KeyError, OverflowError, RecursionError):
        row = json.loads(found[0].value)
        times_ms = int(row["next_ms"]), int(row["overdue_ms"]), int(row["written_ms"])
        return Due(str(row["schedule"]), *times_ms, str(row.get("zone", "")))
    return None


def checked_name(name: Key, what: str) -> str:
    """Validate a name, and return it as text. Raises `ValueError` unless it is short, printable and not blank."""
    text = name if isinstance(name, str) else key_bytes(name).decode(errors="surrogateescape")
    if not (text.strip() and text.isprintable() and len(text.encode()) <= NAME_BYTES_MAX):
        raise ValueError(f"{what} must be 1 to {NAME_BYTES_MAX} bytes of printable text, not {text[:40]!r}")
    return text


def prefix_of(name: Key) -> bytes:
    """Return the prefix of a job's keys. Raises `ValueError` for a bad name."""
    return checked_name(name, "the name of a job").encode() + b"/once/"


def decode(found: Sequence[KeyValue]) -> list[RunRecord]:
    """Decode the run records in a job's `runs` key; `found` is empty if the key does not exist.

    Raises `ValueError` if the value is malformed, because guessing at it could make a job run twice.
    """
    if not found:
        return []
    with suppress(ValueError, TypeError, KeyError, RecursionError):
        rows = json.loads(found[0].value)
        known = fields(RunRecord)
        if all(type(row[one.name]).__name__ == str(one.type) for row in rows for one in known):
            return [RunRecord(*(row[one.name] for one in known)) for row in rows]
    raise unreadable(found[0], "record of runs")


def unreadable(found: KeyValue, expected: str) -> ValueError:
    """Return the error for a job's key whose value is not in the format that jobs write."""
    return ValueError(
        f"the key {found.key.decode()!r} does not contain the job's {expected} in a valid format: if another program "
        "owns the key, choose another name for the job. Otherwise save its value, and delete the key only if it is "
        "acceptable for the job to repeat a run"
    )


def ended(run: RunRecord) -> RunRecord:
    """Return the record of a run that no longer holds its lock: if it still says "running", it is marked as lost."""
    return evolve(run, status=LOST) if run.status == RUNNING else run


def last_runs(name: Key, timeout: float | None) -> Steps[list[RunRecord]]:
    """Return the last runs of a job, the newest first."""
    return (yield from runs_and_due(name, timeout))[0]


def runs_and_due(name: Key, timeout: float | None) -> Steps[tuple[list[RunRecord], Due | None]]:
    """Return the last runs of a job, the newest first, and when its next run is due (None if it has no schedule)."""
    prefix = prefix_of(name)
    gets = [op.get(prefix + RUNS), op.get(prefix + LOCK, prefix=True, keys_only=True), op.get(prefix + SCHEDULE)]
    runs, contenders, due = ranges_of((yield from call(requests.txn([], gets, []), timeout)).answer)
    fences = {kv.create_revision for kv in contenders.kvs if is_contender(prefix + LOCK, kv)}
    return [run if run.fence in fences else ended(run) for run in decode(runs.kvs)], decode_due(due.kvs)
