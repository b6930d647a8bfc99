"""Whether a job is well. Pure. `ui/views/runs.js` judges alike."""

from __future__ import annotations

from attrs import frozen

from coord.client import requests
from coord.client.recipes.once import records
from coord.client.recipes.once.records import FAILED, LOST, RUNNING, Due, RunRecord
from coord.client.recipes.runner.steps import Steps, call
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
    runs = yield from records.last_runs(name, None)
    found = yield from call(requests.range_(records.prefix_of(name) + records.SCHEDULE, {}, 0))
    return JobStatus(runs, records.decode_due(found.answer.kvs))
