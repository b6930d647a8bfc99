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


@frozen
class RunRecord:
    """A run of a job; see `Session.once`."""

    id: str
    """The id, or the start of the period."""
    client: str
    """The name of the client that ran it."""
    fence: int
    began_ms: int
    """The Unix time on that client's clock."""
    took_ms: int
    """0 unless it has succeeded or failed."""
    status: str
    """`running`, `succeeded`, `failed`, or `lost` if it lost its lock before it had recorded its end."""
    error: str
    """The exit status, or the class of the exception."""
    is_early: bool
    """True if the client's clock was far ahead, and the period had not begun."""


@frozen
class Due:
    """When a periodic job has to run again, in Unix time by the cluster's clock. Each run writes it as it begins."""

    schedule: str
    """Such as `every 3600s` or `cron 0 3 * * *`."""
    next_ms: int
    """The start of the next period."""
    overdue_ms: int
    """The job is overdue if no run has begun by then."""
    written_ms: int
    """`began_ms` of the run that wrote it. A newer run is one of 0.4, which leaves this key alone."""
    zone: str = ""
    """The name of the schedule's time zone. 0.5 does not store it."""

    def encode(self) -> bytes:
        """Return the value of the key `SCHEDULE`."""
        return json.dumps(asdict(self), separators=(",", ":")).encode()


def decode_due(found: Sequence[KeyValue]) -> Due | None:
    """Return what the key `SCHEDULE` holds, or None if it is missing or holds something else."""
    with suppress(IndexError, ValueError, TypeError, KeyError, OverflowError, RecursionError):
        row = json.loads(found[0].value)
        times_ms = int(row["next_ms"]), int(row["overdue_ms"]), int(row["written_ms"])
        return Due(str(row["schedule"]), *times_ms, str(row.get("zone", "")))
    return None


def checked_name(name: Key, what: str) -> str:
    """Return a name as text. Raises `ValueError` if it would not fit a line of a table."""
    text = name if isinstance(name, str) else key_bytes(name).decode(errors="surrogateescape")
    if not (text.strip() and text.isprintable() and len(text.encode()) <= NAME_BYTES_MAX):
        raise ValueError(f"{what} must be 1 to {NAME_BYTES_MAX} bytes of printable text, not {text[:40]!r}")
    return text


def prefix_of(name: Key) -> bytes:
    """Return the prefix of a job's keys. Raises `ValueError` for a bad name."""
    return checked_name(name, "the name of a job").encode() + b"/once/"


def decode(found: Sequence[KeyValue]) -> list[RunRecord]:
    """Return the records in a key, if it was found. Raises `ValueError`, since a guess could repeat a job."""
    if not found:
        return []
    with suppress(ValueError, TypeError, KeyError, RecursionError):
        rows = json.loads(found[0].value)
        known = fields(RunRecord)
        if all(type(row[one.name]).__name__ == str(one.type) for row in rows for one in known):
            return [RunRecord(*(row[one.name] for one in known)) for row in rows]
    raise unreadable(found[0], "record of runs")


def unreadable(found: KeyValue, expected: str) -> ValueError:
    """Return the error for a key of a job that holds something else than the job has stored there."""
    return ValueError(
        f"the key {found.key.decode()!r} holds no {expected}: if another program owns it, choose another name. "
        "Otherwise save its value, and delete it only if the job may repeat a run"
    )


def ended(run: RunRecord) -> RunRecord:
    """Return the record of a run that no longer has the lock."""
    return evolve(run, status=LOST) if run.status == RUNNING else run


def last_runs(name: Key, timeout: float | None) -> Steps[list[RunRecord]]:
    """Return the last runs of a job, the newest first."""
    return (yield from runs_and_due(name, timeout))[0]


def runs_and_due(name: Key, timeout: float | None) -> Steps[tuple[list[RunRecord], Due | None]]:
    """Return them, and when the next one is due."""
    prefix = prefix_of(name)
    gets = [op.get(prefix + RUNS), op.get(prefix + LOCK, prefix=True, keys_only=True), op.get(prefix + SCHEDULE)]
    runs, contenders, due = ranges_of((yield from call(requests.txn([], gets, []), timeout)).answer)
    fences = {kv.create_revision for kv in contenders.kvs if is_contender(prefix + LOCK, kv)}
    return [run if run.fence in fences else ended(run) for run in decode(runs.kvs)], decode_due(due.kvs)
