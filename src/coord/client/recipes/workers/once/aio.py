"""A run of a job, for the async client."""

from __future__ import annotations

from typing import cast

from coord.client.recipes.lock.lock import Lock
from coord.client.recipes.workers.once.completion import OwnedRun
from coord.client.recipes.workers.once.steps import Caller
from coord.client.recipes.workers.work.aio import HeldWork


class Run(OwnedRun, Lock):
    """A run of a job; `Session.once` gives it to the work.

    It fences the writes of the work, unless the job is at-most-once. Pass it to other writes as `fence=run`.
    """

    _held: HeldWork


async def withdraw_if_cancelled(run: Run) -> None:
    """Raise the cancellation if the task was cancelled just as its run was recorded as started.

    For an at-most-once job, that record is then undone. Otherwise the job would use up its period or id, although its
    work never began.
    """
    try:
        await run._held.session.driver.loop.checkpoint_if_cancelled()
    except BaseException:
        cast("Caller", run._held.contender).withdraw()
        raise
