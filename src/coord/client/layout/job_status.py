"""Whether a job is well. Pure. `ui/views/runs.js` judges alike."""

from __future__ import annotations

import os

from attrs import frozen

from coord.client.batched_reads import together
from coord.client.layout import catalog, records
from coord.client.layout.records import FAILED, LOST, RUNNING, Due, RunRecord
from coord.client.steps import Steps
from coord.client.txn import Key


@frozen
class JobStatus:
    """The last runs of a job, the newest first. Only a periodic job has `due`."""

    runs: list[RunRecord]
    due: Due | None

    @property
    def is_failing(self) -> bool:
        """True if the last run that has ended did not succeed."""
        return next((run.status in (FAILED, LOST) for run in self.runs if run.status != RUNNING), False)

    def is_overdue(self, now_ms: float) -> bool:
        """Return True if a run should have begun by now."""
        if self.due is None or not self.runs:
            return False
        # A caller of 0.4 records its run, but not when the next one is due.
        return now_ms > self.due.overdue_ms + max(0, self.runs[0].began_ms - self.due.written_ms)


def status_of(name: Key) -> Steps[JobStatus]:
    """Return the status of a job. Raises `ValueError` if its name or its records are wrong."""
    return JobStatus(*(yield from records.runs_and_due(name, None)))


def status_or_error(name: bytes) -> Steps[JobStatus | ValueError]:
    """Return the status of a job, or what is wrong with it. One broken job must not hide the others."""
    try:
        return (yield from status_of(os.fsdecode(name)))
    except ValueError as error:
        return error


def status_of_all() -> Steps[dict[bytes, JobStatus | ValueError]]:
    """Return that for each job that the user may read."""
    names = (yield from catalog.read()).names(catalog.JOB)
    return (yield from together({name: status_or_error(name) for name in names}))
