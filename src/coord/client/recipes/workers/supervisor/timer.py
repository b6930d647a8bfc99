"""Enforces the time limits of a supervisor's work, and warns about work that runs unusually long.

A single task does this for all work, so that processing an item does not need a timer of its own.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from attrs import define

from coord.client.log import LOG
from coord.client.recipes.workers.work.aio import HeldWork
from coord.client.recipes.workers.work.steps import TimeLimitExceeded
from coord.loops.loop import Loop, Nursery

LONG_S: Final = 60.0
"""Work without a time limit is never reported as unusually long before it has run for this many seconds."""
WIND_DOWN_S: Final = 1.0
"""After its time limit, work gets this many seconds to stop before its item or lock is released anyway. That way it
normally does not overlap with the next owner's work."""


@define(eq=False)
class Durations:
    """The time limit for the work of one queue or job, and the longest time that this work has taken so far."""

    limit_s: float | None
    longest_s: float = 0.0
    """The longest duration, in seconds, of any successful call of the work function."""

    def __attrs_post_init__(self) -> None:
        if self.limit_s is not None:
            if isinstance(self.limit_s, bool) or not self.limit_s > 0:
                raise ValueError(
                    f"time_limit must be greater than 0 seconds, or None for no limit, not {self.limit_s!r:.40}"
                )
            self.limit_s = float(self.limit_s)


@define(eq=False)
class _Timed:
    began_at: float
    limit_s: float | None
    due_at: float
    is_stuck: bool = False
    on_stuck: Callable[[], object] = lambda: None


class Timer:
    """Tracks the running time of all queue items and job runs that a supervisor is working on."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._timed: dict[HeldWork, _Timed] = {}
        self._sleep = loop.scope()

    async def run(self, nursery: Nursery) -> None:
        """Sleep until some work reaches its time limit or warning threshold, handle it, and repeat until cancelled."""
        while True:
            due_at = min((timed.due_at for timed in self._timed.values()), default=math.inf)
            with self._loop.scope(deadline=due_at) as self._sleep:
                await self._loop.sleep_forever()
            now = self._loop.now()
            for held, timed in tuple(self._timed.items()):
                if timed.due_at <= now:
                    self._act(held, timed, now, nursery)

    @contextmanager
    def timing(self, held: HeldWork, durations: Durations) -> Iterator[None]:
        """Time the work that runs inside this block. Raises `TimeLimitExceeded` if it returns after its limit."""
        began_at = self._loop.now()
        limit_s = durations.limit_s
        due_at = began_at + (max(LONG_S, 2 * durations.longest_s) if limit_s is None else limit_s)
        if limit_s is not None:
            held.set_limit((due_at, limit_s))
        timed = self._timed[held] = _Timed(began_at, limit_s, due_at)
        self._sleep.deadline = min(self._sleep.deadline, due_at)
        try:
            yield
        finally:
            # Check the limit here too, because work that blocks the event loop also keeps the timer task from running.
            if limit_s is not None and self._loop.now() >= timed.due_at and not held.has_finished:
                self._end(held, limit_s)
            held.set_limit(None)
            del self._timed[held]
        if held.is_overdue and limit_s is not None:
            raise TimeLimitExceeded(limit_s)
        durations.longest_s = max(durations.longest_s, self._loop.now() - began_at)

    def when_stuck(self, held: object, call: Callable[[], object]) -> None:
        """Register `call` to run if the work on `held` is still running `WIND_DOWN_S` after its time limit."""
        if isinstance(held, HeldWork):
            self._timed[held].on_stuck = call

    def _act(self, held: HeldWork, timed: _Timed, now: float, nursery: Nursery) -> None:
        lasted_s = now - timed.began_at
        timed.due_at = now + max(lasted_s, LONG_S)
        if held.has_finished and not held.is_overdue:
            return
        if timed.limit_s is None:
            LOG.warning(
                "the work on %s has been running for %d s, which is unusually long: set time_limit to stop work that "
                "hangs",
                held.name,
                lasted_s,
            )
        elif not held.is_overdue:
            self._end(held, timed.limit_s)
            timed.due_at = now + WIND_DOWN_S
        else:
            LOG.error(
                "the work on %s exceeded its time limit but cannot be stopped: it is still running after %d s, and is "
                "no longer protected by its lock or claim",
                held.name,
                lasted_s,
            )
            if not timed.is_stuck:
                timed.is_stuck = True
                # The work is still running after its time limit and the time to wind down. So the timer records the
                # failure and releases the queue item or the job's lock. Normally the exit of the work's block does
                # that, but stuck work may never get there.
                nursery.start_soon(held.session.keys.delete, held.contender)
                timed.on_stuck()

    def _end(self, held: HeldWork, limit_s: float) -> None:
        if not held.is_overdue:
            LOG.error("the work on %s has failed: it exceeded its time limit of %g s", held.name, limit_s)
            held.mark_overdue()
