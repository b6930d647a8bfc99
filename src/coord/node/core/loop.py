"""The main loop of a node, which runs the turns of all its parts in one task.

A part has state, an inbox, and a synchronous method, its *turn*, that handles the inbox. Whoever fills an inbox calls
`wake`. The loop then makes a *pass*: it runs the turns in a fixed order, once per pass of Trio's scheduler. So
connections that became readable together share one batch and one write to the log, and each gets one frame of replies.

Most passes only serve clients' puts and gets. These requests wake the loop with `wake_for_requests`, which runs only
the turns whose inbox is not empty. All other work is rare, and runs all turns.

If a single task (the poller) reads all connections, it calls the turns itself after reading the last connection.
Switching to the loop's own task would add a tenth to the latency of a single request.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import trio

from coord.loops.poller import Poller, existing_poller

_POLL_S = 0.005
"""How long `Loop.poll` sleeps. Only a shutdown polls, and a short interval keeps the shutdown quick."""
STALL_S = 0.05
"""A turn that blocks the loop for this long is reported as a stall, but is not interrupted.

This is ten times the time budget of a turn."""

type Turn = Callable[[], bool]
"""A method that handles a part's inbox. It returns True if it stopped with work left, to let other parts run."""
Step = tuple[object, Turn]
"""A pair `(inbox, turn)`. A pass that only serves puts and gets skips the turn unless `inbox` is truthy."""


class Loop:
    """Runs the turns while there is work, and sleeps while there is none."""

    def __init__(self, clock: Callable[[], float], on_stall: Callable[[str, float], None]) -> None:
        self._clock = clock
        self._on_stall = on_stall
        self._steps: Sequence[Step] = ()
        self._is_steady: Callable[[], bool] = bool
        self.runs_all = True
        """True if the rest of the current pass runs every turn, and not only those whose inbox has work."""
        self._next_runs_all = True
        self._poller: Poller | None = None
        self._task: trio.lowlevel.Task | None = None
        self._is_dirty = False
        self._is_scheduled = False
        """True if the poller task has agreed to run the next pass as soon as it has read all sockets."""
        self._failure: BaseException | None = None
        self.passes = 0
        self.stalls = 0
        """How many turns blocked the loop for `STALL_S` or more."""

    def wake(self) -> None:
        """Schedule a pass that runs the turns of all parts. Call it after filling a part's inbox."""
        self.runs_all = self._next_runs_all = True
        self.wake_for_requests()

    def run_all(self) -> None:
        """Make the current pass run all its remaining turns, even those that a pass for requests would skip."""
        self.runs_all = True

    def wake_for_requests(self) -> None:
        """Schedule a pass that needs to run only the turns that serve puts and gets."""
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
        """Run passes until cancelled. An exception from a turn ends the node (law 7).

        `is_steady` returns False while some part is waiting for other parts to make progress. During that time, every
        pass runs all turns.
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
        """Schedule a pass of all turns, and sleep briefly so that it can run."""
        self.wake()
        await trio.sleep(_POLL_S)

    def run_pass(self) -> None:
        """Make one pass: call, in order, the turn of each part that may have work."""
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
        """Run a pass inside the poller task, which reads the sockets.

        An exception from a turn is stored for `run` to raise, so that it ends the node instead of the poller.
        """
        # The loop's task may have been cancelled since this call was scheduled.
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
