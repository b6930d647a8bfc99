"""The periodic jobs of a node. All run from its ticks, so that none wakes an idle node by itself."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from attrs import define, field
from trio.lowlevel import ParkingLot


@define(eq=False, repr=False)
class Period:
    """Calls its jobs, and wakes the tasks that wait for it."""

    jobs: list[Callable[[], object]] = field(factory=list)
    _tasks: ParkingLot = field(factory=ParkingLot)

    def add(self, *jobs: Callable[[], object]) -> None:
        """Call `jobs` for as long as the node runs."""
        self.jobs += jobs

    @contextmanager
    def calling(self, *jobs: Callable[[], object]) -> Iterator[None]:
        """Call `jobs` until the block ends. At each tick, that costs far less than waking a task."""
        self.add(*jobs)
        try:
            yield
        finally:
            self.jobs = [job for job in self.jobs if job not in jobs]

    async def wait(self) -> None:
        """Return at the next time."""
        await self._tasks.park()

    def fire(self) -> None:
        """Do what is due."""
        for job in self.jobs:
            job()
        if self._tasks:
            self._tasks.unpark_all()


@define(eq=False, repr=False)
class Schedule:
    """`tick` leaves out the ticks that an idle node sleeps through. `late_s` is the delay of the current one."""

    clock: Callable[[], float]
    tick_s: float
    start: Period = field(factory=Period)
    """Comes once, when the node begins to run."""
    tick: Period = field(factory=Period)
    heartbeat: Period = field(factory=Period)
    heartbeat_or_stall: Period = field(factory=Period)
    second: Period = field(factory=Period)
    late_s: float = 0.0
    _next_second: float = 0.0

    def on_tick(self, is_heartbeat: bool, late_s: float) -> None:
        """Take a tick of the ticker."""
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
