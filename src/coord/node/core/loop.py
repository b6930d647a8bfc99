"""Runs the turns of all parts of a node in one task.

A part has state, an inbox and a synchronous turn. Filling an inbox calls `wake`. The loop then runs the turns in a
fixed order, once per pass of Trio's scheduler. So connections that became readable in one pass share one batch, one
write to the log, and one frame of replies each.

Most passes only serve clients' puts and gets. These wake the loop by `wake_for_requests`, and run only the turns whose
inbox is filled. Everything else is rare, and runs all turns.

If one task reads all connections, the turns run in its step, after the last connection. A separate step would take a
tenth of a single request's time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import trio

from coord.runtime.poller import Poller, existing_poller

_POLL_S = 0.005
"""Only a shutdown polls, and this keeps it short."""
STALL_S = 0.05
"""Ten times a turn's budget. A longer one is only reported."""

Turn = Callable[[], bool]
"""Handles what is in a part's inbox. Returns True if it stopped early to let others run."""
Step = tuple[object, Turn]
"""A turn, and before it the inbox that must be true for it to run in a pass for requests."""


class Loop:
    """Runs the turns while there is work, and sleeps while there is none."""

    def __init__(self, clock: Callable[[], float], on_stall: Callable[[str, float], None]) -> None:
        self._clock = clock
        self._on_stall = on_stall
        self._steps: Sequence[Step] = ()
        self._is_steady: Callable[[], bool] = bool
        self.runs_all = True
        """True if all remaining turns of this pass run."""
        self._next_runs_all = True
        self._poller: Poller | None = None
        self._task: trio.lowlevel.Task | None = None
        self._is_dirty = False
        self._is_scheduled = False
        """True if the poller runs the turns once it has read all sockets."""
        self._failure: BaseException | None = None
        self.passes = 0
        self.stalls = 0
        """How many turns blocked the loop for `STALL_S` or more."""

    def wake(self) -> None:
        """Run all turns soon, because an inbox was filled."""
        self.runs_all = self._next_runs_all = True
        self.wake_for_requests()

    def run_all(self) -> None:
        """Run all remaining turns of this pass."""
        self.runs_all = True

    def wake_for_requests(self) -> None:
        """Run the turns that serve puts and gets soon."""
        self._is_dirty = True
        if self._task is None or self._is_scheduled:
            return
        if self._poller is None:
            self._poller = existing_poller()
        self._is_scheduled = self._poller is not None and self._poller.after_reading(self._run_after_reading)
        if not self._is_scheduled:
            task, self._task = self._task, None
            trio.lowlevel.reschedule(task)

    async def run(self, steps: Sequence[Step], is_steady: Callable[[], bool]) -> None:
        """Run until cancelled. An exception from a turn ends the node (law 7).

        `is_steady` returns False while a part waits for the progress of others. Then every pass runs all turns.
        """
        self._steps = steps
        self._is_steady = is_steady
        while True:
            if not self._is_dirty:
                await self._sleep()
            if self._failure is not None:
                raise self._failure
            self._is_dirty = False
            self.run_pass()
            if self._is_dirty:
                await trio.lowlevel.checkpoint()

    async def poll(self) -> None:
        """Run all turns, and let a moment pass."""
        self.wake()
        await trio.sleep(_POLL_S)

    def run_pass(self) -> None:
        """Run each turn once that may have work."""
        self.passes += 1
        self.runs_all, self._next_runs_all = self._next_runs_all, False
        clock = self._clock
        began = clock()
        for inbox, turn in self._steps:
            if inbox or self.runs_all:
                if turn():
                    self._is_dirty = self.runs_all = self._next_runs_all = True
                ended = clock()
                if ended - began >= STALL_S:
                    self.stalls += 1
                    self._on_stall(turn.__qualname__, ended - began)
                began = ended
        if self.runs_all and not self._next_runs_all:
            self._next_runs_all = not self._is_steady()

    def _run_after_reading(self) -> None:
        """Run the turns in the task that reads the sockets. Their errors end the node, not that task."""
        # The loop may have been cancelled meanwhile.
        if self._task is not None:
            self._is_dirty = False
            try:
                self.run_pass()
            except BaseException as error:
                self._failure = error
                self._is_dirty = True
        self._is_scheduled = False
        if self._is_dirty:
            self.wake_for_requests()

    async def _sleep(self) -> None:
        self._task = trio.lowlevel.current_task()

        def abort(_: object) -> trio.lowlevel.Abort:
            self._task = None
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)
