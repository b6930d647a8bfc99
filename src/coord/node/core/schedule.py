"""The periodic jobs of a node. All are driven by the node's ticks, so no job wakes an idle node on its own."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from attrs import define, field
from trio.lowlevel import ParkingLot


@define(eq=False, repr=False)
class Period:
    """A recurring event, such as a tick. Each time it fires, it calls its jobs and wakes the tasks waiting for it."""

    jobs: list[Callable[[], object]] = field(factory=list)
    _tasks: ParkingLot = field(factory=ParkingLot)

    def add(self, *jobs: Callable[[], object]) -> None:
        """Call `jobs` each time this period fires, for as long as the node runs."""
        self.jobs += jobs

    @contextmanager
    def calling(self, *jobs: Callable[[], object]) -> Iterator[None]:
        """Call `jobs` each time this period fires, until the `with` block ends.

        For work at every tick, a callback is far cheaper than waking a task.
        """
        self.add(*jobs)
        try:
            yield
        finally:
            self.jobs = [job for job in self.jobs if job not in jobs]

    async def wait(self) -> None:
        """Wait until this period next fires."""
        await self._tasks.park()

    def fire(self) -> None:
        """Call all jobs, and wake all waiting tasks."""
        for job in self.jobs:
            job()
        if self._tasks:
            self._tasks.unpark_all()


@define(eq=False, repr=False)
class Schedule:
    """The periods to which the parts of a node attach their recurring jobs.

    `tick` does not fire for the ticks that an idle node sleeps through. `late_s` is how late the current tick is.
    """

    clock: Callable[[], float]
    tick_s: float
    start: Period = field(factory=Period)
    """Fires only once, when the node starts to run."""
    tick: Period = field(factory=Period)
    heartbeat: Period = field(factory=Period)
    heartbeat_or_stall: Period = field(factory=Period)
    second: Period = field(factory=Period)
    late_s: float = 0.0
    _next_second: float = 0.0

    def on_tick(self, is_heartbeat: bool, late_s: float) -> None:
        """Handle one tick from the ticker, by firing each period that is due."""
        now = self.clock()
        self.late_s = late_s
        self.tick.fire()
        if is_heartbeat:
            self.heartbeat.fire()
        if is_heartbeat or late_s > self.tick_s:
            self.heartbeat_or_stall.fire()
        if now >= self._next_second:
            self._next_second = now + 1.0
            self.second.fire()
