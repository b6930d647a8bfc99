"""The event loops that can drive a client, all in virtual time: the clock jumps ahead when every task waits."""

from __future__ import annotations

import asyncio
import math
import selectors
from collections.abc import Awaitable, Callable
from typing import Any, Final

import trio
from attrs import frozen

from coord.loops.current import current_loop, serving
from coord.loops.loop import Event
from coord.loops.on_threads.loop import loop_of
from coord.loops.on_threads.scheduler import Scheduler, Task
from coord.testing.deterministic import run_seeded

NOTHING_LEFT: Final = "every task waits, and for nothing that will happen"

PASSES_MAX: Final = 20_000
"""More passes at one moment are a loop without an end."""
DURATION_S_MAX: Final = 7_200.0
"""In virtual time. A broken event loop can lose the timer that was to end a run, so this limit needs none."""


class _Passes:
    """Counts the passes of an event loop at one moment."""

    def __init__(self) -> None:
        self._moment = -1.0
        self._count = 0

    def count(self, now: float) -> None:
        """Count a pass. Raises `AssertionError` if there are too many, or if it is too late."""
        self._count = self._count + 1 if now == self._moment else 0
        self._moment = now
        assert self._count < PASSES_MAX, "the tasks go on forever at one moment"
        assert now < DURATION_S_MAX, f"the run has not ended after {DURATION_S_MAX:g} s"


# ---- asyncio


class _Selector(selectors.DefaultSelector):
    """Moves the virtual clock to the next timer when no task can run."""

    loop: VirtualLoop

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.loop.passes.count(self.loop.now)
        found = super().select(0)
        if found or timeout == 0:
            return found
        if self.loop.idle_waiters:
            idle_waiters, self.loop.idle_waiters = self.loop.idle_waiters, []
            for event in idle_waiters:
                event.set()
        elif timeout is None:
            raise AssertionError(NOTHING_LEFT)
        else:
            # Adding up the remaining delays would fall slightly short, because of rounding.
            self.loop.now = max(self.loop.now, self.loop._scheduled[0].when())  # type: ignore[attr-defined]
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """asyncio's event loop in virtual time."""

    def __init__(self) -> None:
        selector = _Selector()
        selector.loop = self
        self.now = 0.0
        self.passes = _Passes()
        self.idle_waiters: list[Event] = []
        """Set when all tasks wait."""
        self.instruments: list[Any] = []
        """Notified of each step of a task, like Trio's instruments."""
        super().__init__(selector)

    def time(self) -> float:
        """Return the virtual time."""
        return self.now

    def call_soon(  # type: ignore[override]  # typeshed binds the types of the arguments to each other
        self, callback: Any, *args: Any, context: Any = None
    ) -> asyncio.Handle:
        """Call a function in the next pass, and notify the instruments if it is a step of a task."""
        task = getattr(callback, "__self__", None)
        if not self.instruments or not isinstance(task, asyncio.Task):
            return super().call_soon(callback, *args, context=context)

        def step() -> None:
            callback(*args)
            for instrument in tuple(self.instruments):
                instrument.after_task_step(task)

        return super().call_soon(step, context=context)

    @property
    def _clock_resolution(self) -> float:
        """The smallest possible value, so that two timers run at their own times, however close these are."""
        return math.ulp(self.now)

    @_clock_resolution.setter
    def _clock_resolution(self, _: float) -> None: ...


def run_on_asyncio(main: Callable[..., Any], *args: Any) -> Any:
    """Run `main` on asyncio, and return its result."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(main(*args))


# ---- the event loop of the blocking client


class VirtualScheduler(Scheduler):
    """The event loop of the blocking client in virtual time."""

    def __init__(self) -> None:
        super().__init__()
        self.time = 0.0
        self._passes = _Passes()
        self.idle_waiters: list[Event] = []
        """Set when all tasks wait."""
        self.instruments: list[Any] = []
        """Notified of each step of a task, like Trio's instruments."""

    def now(self) -> float:
        """Return the virtual time."""
        return self.time

    def poll(self, pause_s: float) -> None:
        """Handle what happened to files, and move the clock to the next timer when no task can run."""
        self._passes.count(self.time)
        super().poll(0)
        if self._ready or self._posted or pause_s <= 0:
            return
        if self.idle_waiters:
            idle_waiters, self.idle_waiters = self.idle_waiters, []
            for event in idle_waiters:
                event.set()
        else:
            assert self._timers, NOTHING_LEFT
            self.time = max(self.time, self.next_timer())

    def _step(self, task: Task) -> None:
        super()._step(task)
        for instrument in tuple(self.instruments):
            instrument.after_task_step(task)


def run_on_threads(main: Callable[..., Any], *args: Any) -> Any:
    """Run `main` on the event loop of the blocking client, and return its result."""
    scheduler = VirtualScheduler()
    ended: list[tuple[object, BaseException | None]] = []
    with serving(loop_of(scheduler)):
        scheduler.start(main(*args), None, lambda _, result, error: ended.append((result, error)))
        while not ended:
            scheduler.run_once()
    scheduler.close()
    result, error = ended[0]
    if error is not None:
        raise error
    return result


# ---- all


def _tasks_of_trio() -> int:
    def below(task: trio.lowlevel.Task) -> int:
        return sum(1 + below(child) for nursery in task.child_nurseries for child in nursery.child_tasks)

    root = trio.lowlevel.current_root_task()
    assert root is not None
    return below(root)


def _jump_on_trio(seconds: float) -> None:
    clock = trio.lowlevel.current_clock()
    assert isinstance(clock, trio.testing.MockClock)
    clock.jump(seconds)


def _jump_on_asyncio(seconds: float) -> None:
    run: Any = current_loop().run()
    run.now += seconds


def _jump_on_threads(seconds: float) -> None:
    run: Any = current_loop().run()
    run.time += seconds


@frozen
class VirtualRun:
    """How to run a program on an event loop in virtual time."""

    play: Callable[[int, Callable[[], Awaitable[None]]], None]
    """Takes a seed for the order of tasks, where the event loop leaves that open."""
    jump: Callable[[float], None]
    """Moves the clock while no task runs, as if the process was paused."""
    count_tasks: Callable[[], int]


RUNS: Final = {
    "trio": VirtualRun(run_seeded, _jump_on_trio, _tasks_of_trio),
    "asyncio": VirtualRun(lambda _, main: run_on_asyncio(main), _jump_on_asyncio, lambda: len(asyncio.all_tasks())),
    "threads": VirtualRun(
        lambda _, main: run_on_threads(main),
        _jump_on_threads,
        lambda: len(current_loop().run().tasks),  # type: ignore[attr-defined]
    ),
}
