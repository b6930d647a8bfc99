"""Records the success of a run that has lost its lock. Without that, finished work would be repeated. Pure."""

from __future__ import annotations

from contextlib import suppress

from coord.client import op, requests
from coord.client.layout import records
from coord.client.recipes.workers.once.steps import Caller
from coord.client.steps import Steps, call
from coord.client.txn import create_revision, mod_revision
from coord.errors import OutOfRange


def record_late(caller: Caller) -> Steps[bool]:
    """Record a complete run as a success, unless another has begun. Return whether it did. It may be called again."""
    job = caller.job
    began = caller.completion.began
    if began is None or not caller.completion.is_complete:
        return False
    # Each run of each release writes the list of runs as it begins.
    keys = (job.prefix + records.RUNS, job.mark)
    is_last = [mod_revision(key) > caller.create_revision for key in keys]
    is_last += [mod_revision(key) < began.revision + 1 for key in keys]
    # 1. Another caller gets the lock, and reads that this run has not succeeded.
    # 2. This run is recorded.
    # 3. The other caller begins its run. No release looks at the mark again before that.
    # So the lock must still be this run's, or nobody's.
    is_own = create_revision(caller.key) == caller.create_revision
    is_free = create_revision(job.prefix + records.LOCK, prefix=True) == 0
    writes = [*caller.outcome_writes(None), op.delete(caller.key)]
    while True:
        # A backup from the middle of the run passes all these compares, and may lack the run's writes.
        now = (yield from call(requests.range_(job.mark, {}, 0))).answer.header
        if now.cluster_id != began.cluster_id or now.revision < began.revision:
            return False
        # The client may yet follow a restored cluster before it sends the write. S27: this read fails there.
        same_cluster = op.get(job.mark, count_only=True, revision=now.revision)
        with suppress(OutOfRange):
            for lock in (is_own, is_free):
                if (yield from call(requests.txn([*is_last, lock], [same_cluster, *writes], []))).answer.succeeded:
                    return True
            return False
