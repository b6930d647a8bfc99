"""Determines whether a job is failing or overdue. Pure. `ui/views/runs.js` implements the same rules."""

from __future__ import annotations

import os

from attrs import frozen

from coord.client.batched_reads import together
from coord.client.steps import Steps
from coord.client.txn import Key
from coord.client.work_keys import catalog, records
from coord.client.work_keys.records import FAILED, LOST, RUNNING, Due, RunRecord


@frozen
class JobStatus:
    """The last runs of a job, the newest first, and when the next is `due`, which is None unless it is periodic."""

    runs: list[RunRecord]
    due: Due | None

    @property
    def is_failing(self) -> bool:
        """True if the last run that has ended did not succeed."""
        return next((run.status in (FAILED, LOST) for run in self.runs if run.status != RUNNING), False)

    def is_overdue(self, now_ms: float) -> bool:
        """Return True if a run should have begun by now."""
        if self.due is None or (self.due.written_ms and not self.runs):
            return False
        # The record of a missed period has no fence, and is no run.
        began_ms = next((run.began_ms for run in self.runs if run.fence), 0)
        # Each run should store the job's next deadline (`due`), but clients of release 0.4 do not. So if the latest run
        # began later than the run that stored the deadline, postpone the deadline by the difference.
        return now_ms > self.due.overdue_ms + max(0, began_ms - self.due.written_ms)


def status_of(name: Key) -> Steps[JobStatus]:
    """Return the status of a job. Raises `ValueError` if its name or its records are wrong."""
    return JobStatus(*(yield from records.runs_and_due(name, None)))


def status_or_error(name: bytes) -> Steps[JobStatus | ValueError]:
    """Return the status of a job, or the `ValueError` if its records are invalid.

    The error is returned instead of raised, so that one broken job does not hide the others in a listing.
    """
    try:
        return (yield from status_of(os.fsdecode(name)))
    except ValueError as error:
        return error


def status_of_all() -> Steps[dict[bytes, JobStatus | ValueError]]:
    """Return the status of each job that the user may read, or the error if its records are invalid."""
    names = (yield from catalog.read()).names(catalog.JOB)
    return (yield from together({name: status_or_error(name) for name in names}))
