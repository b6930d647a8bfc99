"""A simulated worker thread, whose jobs finish after a random delay in virtual time.

There is a second delay between a job's effect and its completion callback. So every interleaving that a real thread
allows between the two can happen here too.
"""

from __future__ import annotations

import math
import random
from collections import deque
from typing import Final

import trio

from coord.node.core.ports import Done, Job

DELAY_S_MAX: Final = 0.002


class SimWorker:
    """Runs jobs on a virtual clock; `run` is its task."""

    def __init__(self, randomness: random.Random, delay_s_max: float = DELAY_S_MAX) -> None:
        self._randomness = randomness
        self.delay_s_max = delay_s_max
        self.delay_s_min = 0.0
        self.took_s = 0.0
        self._began = self._ends = 0.0
        """The virtual times at which the current job began and at which it ends. A paused process notices the end only
        later."""
        self._is_busy = False
        self._jobs: deque[tuple[Job, Done]] = deque()
        self._arrived = trio.Event()
        self._resumed: trio.Event | None = None
        self.finished = 0

    @property
    def busy_for_s(self) -> float:
        now = trio.current_time() if self._is_busy else math.inf
        return now - self._began if now < self._ends else 0.0

    def hang(self) -> None:
        """Simulate a hung disk: run no further job until `resume` is called."""
        if self._resumed is None:
            self._resumed = trio.Event()

    def resume(self) -> None:
        """Undo `hang`."""
        if self._resumed is not None:
            self._resumed.set()
            self._resumed = None

    def submit(self, job: Job, done: Done) -> None:
        self._jobs.append((job, done))
        self._arrived.set()

    def close(self) -> bool:
        """Return True without doing anything, because the worker's task is cancelled together with its nursery."""
        return True

    async def run(self) -> None:
        """Do the jobs, one after the other."""
        while True:
            if not self._jobs:
                self._arrived = trio.Event()
                await self._arrived.wait()
            job, done = self._jobs.popleft()
            self._is_busy = True
            self.took_s = 0.0
            await self._delay()
            while self._resumed is not None:
                self._ends = math.inf
                await self._resumed.wait()
                self.took_s = trio.current_time() - self._began
            error = self._do(job)
            await self._delay()
            self._is_busy = False
            done(error)

    async def _delay(self) -> None:
        delay_s = self._randomness.uniform(self.delay_s_min, self.delay_s_max)
        self._began = trio.current_time() - self.took_s
        self.took_s += delay_s
        self._ends = self._began + self.took_s
        await trio.sleep(delay_s)

    def _do(self, job: Job) -> Exception | None:
        self.finished += 1
        try:
            job()
        except Exception as caught:  # passed to the `done` callback of whoever submitted the job
            return caught
        return None
