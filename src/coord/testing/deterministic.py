"""Makes Trio runs reproducible from a seed. Only this module knows how to make Trio's scheduler deterministic.

Trio shuffles the runnable tasks, so that nobody relies on their order. Seeding that shuffle lets tests explore
different orders and replay each of them. This uses private hooks of Trio. `tests/simulation` checks that the same seed
gives the same trace, and that different seeds give different traces.

A run must not use anything that the seed does not control: threads, sockets, the wall clock, and orders that depend on
`id()` or `hash()`. For example, the iteration order of a set of strings or bytes changes with each process, unless
`PYTHONHASHSEED` is set. The simulators iterate over no such set. Set the variable if the code under test might.
"""

from __future__ import annotations

import gc
import hashlib
import random
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

import trio
import trio.testing

from coord.loops.current import current_loop


@contextmanager
def seeded_scheduler(seed: int) -> Iterator[None]:
    """Let `seed` decide the order of tasks in every `trio.run` of this context.

    Python's cycle collector is off meanwhile. It runs finalizers at a time that depends on all earlier allocations,
    even those of other tests.
    """
    run: Any = trio._core._run
    was_deterministic = run._ALLOW_DETERMINISTIC_SCHEDULING
    was_collecting = gc.isenabled()
    state = run._r.getstate()
    run._ALLOW_DETERMINISTIC_SCHEDULING = True
    run._r.seed(seed)
    gc.disable()
    try:
        yield
    finally:
        run._ALLOW_DETERMINISTIC_SCHEDULING = was_deterministic
        run._r.setstate(state)
        if was_collecting:
            gc.enable()


def run_seeded[Result](seed: int, main: Callable[[], Awaitable[Result]]) -> Result:
    """Run `main` with Trio in virtual time, and return its result.

    `seed` decides the order of tasks. The clock jumps ahead whenever all tasks wait.
    """
    with seeded_scheduler(seed):
        return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


process: ContextVar[str] = ContextVar("process", default="")
"""The name of the simulated process that the current task belongs to. A task inherits it from the task that starts
it."""


class Freezer(deque[Any]):
    """Replaces Trio's run queue, so that all tasks of a simulated process can be frozen, like SIGSTOP.

    The tasks of a frozen process do not run, even if their deadlines pass or their events are set. They continue when
    the process is thawed.
    """

    def __init__(self) -> None:
        runner = trio._core._run.GLOBAL_RUN_CONTEXT.runner
        super().__init__(runner.runq)
        runner.runq = self
        self._frozen: dict[str, list[Any]] = {}

    def append(self, task: Any) -> None:
        """Let a task run, or keep it back if its process is frozen."""
        if self._frozen and (kept := self._frozen.get(task.context.get(process, ""))) is not None:
            kept.append(task)
        else:
            super().append(task)

    def freeze(self, name: str) -> None:
        """Freeze a simulated process. A task of it that is already scheduled may still run up to its next await."""
        self._frozen.setdefault(name, [])

    def thaw(self, name: str) -> None:
        """Let a process continue."""
        for task in self._frozen.pop(name, ()):
            super().append(task)

    def thaw_all(self) -> None:
        """Let every process continue, because a run ends only when all its tasks have ended."""
        for name in tuple(self._frozen):
            self.thaw(name)


class Trace:
    """What happened in a run, line by line. Equal runs have equal digests."""

    def __init__(self, show: Callable[[str], None] | None = None) -> None:
        self._digest = hashlib.sha256()
        self._show = show
        self.lines = 0

    def __call__(self, what: str, **fields: Any) -> None:
        """Append a line for the event `what` and its fields to the trace, stamped with the virtual time."""
        shown = " ".join(f"{name}={value!r}" for name, value in fields.items())
        line = f"{current_loop().now():.6f} {what} {shown}".rstrip()
        self.lines += 1
        self._digest.update(line.encode() + b"\n")
        if self._show is not None:
            self._show(line)

    @property
    def digest(self) -> str:
        """The digest of all lines so far."""
        return self._digest.hexdigest()


def run_traced(
    seed: int,
    main: Callable[[Trace], Awaitable[None]],
    lasts_s_max: float,
    show: Callable[[str], None] | None = None,
) -> Trace:
    """Run `main` like `run_seeded`, for `lasts_s_max` seconds at most, and return the trace that it wrote."""

    async def traced() -> Trace:
        trace = Trace(show)
        with trio.fail_after(lasts_s_max):
            await main(trace)
        return trace

    return run_seeded(seed, traced)


def fork(randomness: random.Random) -> random.Random:
    """Derive an independent random generator, so that one component's draws do not shift those of another."""
    return random.Random(randomness.getrandbits(64))
