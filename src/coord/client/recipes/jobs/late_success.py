"""Records the success of a job run that finished its work but lost its lock, so that the work is not repeated."""

from __future__ import annotations

from contextlib import suppress

from coord.client import op, requests
from coord.client.recipes.jobs.caller import Caller
from coord.client.steps import Steps, call
from coord.client.txn import create_revision, mod_revision
from coord.client.work_keys import records
from coord.errors import OutOfRange


def record_late(caller: Caller) -> Steps[bool]:
    """Record a run that lost its lock as a success, if its work was complete and no other run has started since.

    Return whether the success was recorded. This is safe to retry.
    """
    job = caller.job
    began = caller.completion.began
    if began is None or not caller.completion.is_complete:
        return False
    # Every run, in every release, writes the job's list of recent runs when it starts. So if that list and the record
    # of this period or id (`job.mark`) were last written when this run started, no other run has started since.
    keys = (job.prefix + records.RUNS, job.mark)
    is_last = [mod_revision(key) > caller.create_revision for key in keys]
    is_last += [mod_revision(key) < began.revision + 1 for key in keys]
    # The job's lock must still belong to this run, or be free. Otherwise this race is possible:
    # 1. Another caller gets the lock, and reads that this run has not succeeded.
    # 2. This run is recorded as a success.
    # 3. The other caller runs the job anyway, because no version of coord checks again before it starts.
    is_own = create_revision(caller.key) == caller.create_revision
    is_free = create_revision(job.prefix + records.LOCK, prefix=True) == 0
    writes = [*caller.outcome_writes(None), op.delete(caller.key)]
    while True:
        # Do not record the success if the cluster was restored since the run began. A backup from the middle of the run
        # would pass all compares of the transaction, although it may lack the run's later writes.
        now = (yield from call(requests.range_(job.mark, {}, 0))).answer.header
        if now.cluster_id != began.cluster_id or now.revision < began.revision:
            return False
        # The client could still switch to a restored cluster between the check for a restore and the write. So the
        # write's transaction includes a read at the checked revision. S27: a restore compacts earlier revisions, so on
        # a restored cluster that read fails the whole transaction with `OutOfRange`.
        same_cluster = op.get(job.mark, count_only=True, revision=now.revision)
        with suppress(OutOfRange):
            for lock in (is_own, is_free):
                if (yield from call(requests.txn([*is_last, lock], [same_cluster, *writes], []))).answer.succeeded:
                    return True
            return False
