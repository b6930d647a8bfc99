"""A run of a job, for the async client."""

from __future__ import annotations

from typing import cast

from coord.client.recipes.jobs.caller import Caller
from coord.client.recipes.jobs.run import HeldRun
from coord.client.recipes.workers.work.aio import HeldWork


class Run(HeldRun, HeldWork):
    """A run of a job; `Session.once` gives it to the work.

    It fences the writes of the work, unless the job is at-most-once. Pass it to other writes as `fence=run`.
    """


async def withdraw_if_cancelled(run: Run) -> None:
    """Raise the cancellation if the task was cancelled just as its run was recorded as started.

    For an at-most-once job, that record is then undone. Otherwise the job would use up its period or id, although its
    work never began.
    """
    try:
        await run._loop.checkpoint_if_cancelled()
    except BaseException:
        cast("Caller", run._contender).withdraw()
        raise
