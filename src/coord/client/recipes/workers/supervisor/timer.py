"""Ends work at its time limit, and logs work that lasts long. One task does it, so that an item costs no timer."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from attrs import define

from coord.client.program.log import LOG
from coord.client.recipes.workers.work.aio import HeldWork
from coord.client.recipes.workers.work.steps import TimeLimitExceeded
from coord.runtime.loop import Loop, Nursery

LONG_S: Final = 60.0
"""Shorter work is never unusually long."""
WIND_DOWN_S: Final = 1.0
"""Work has this time to end after its limit, so that it does not overlap with the next owner's."""


@define(eq=False)
class Durations:
    """How long the work of one queue or job may last, and how long it has lasted."""

    limit_s: float | None
    longest_s: float = 0.0
    """Of those that have succeeded."""

    def __attrs_post_init__(self) -> None:
        if self.limit_s is not None:
            if isinstance(self.limit_s, bool) or not self.limit_s > 0:
                raise ValueError(f"time_limit is more than 0 seconds, or None for no limit, not {self.limit_s!r:.40}")
            self.limit_s = float(self.limit_s)


@define(eq=False)
class _Timed:
    began_at: float
    limit_s: float | None
    due_at: float
    is_stuck: bool = False
    on_stuck: Callable[[], object] = lambda: None


class Timer:
    """Times all items and runs of a supervisor."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._timed: dict[HeldWork, _Timed] = {}
        self._sleep = loop.scope()

    async def run(self, nursery: Nursery) -> None:
        """Act on the work that is due, until cancelled."""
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
        """Time the work in the block. Raises `TimeLimitExceeded` if it returns too late."""
        began_at = self._loop.now()
        limit_s = durations.limit_s
        due_at = began_at + (max(LONG_S, 2 * durations.longest_s) if limit_s is None else limit_s)
        if limit_s is not None:
            held._set_limit((due_at, limit_s))
        timed = self._timed[held] = _Timed(began_at, limit_s, due_at)
        self._sleep.deadline = min(self._sleep.deadline, due_at)
        try:
            yield
        finally:
            # Work that blocks the event loop also blocks the timer.
            if limit_s is not None and self._loop.now() >= timed.due_at and not held._has_finished:
                self._end(held, limit_s)
            held._set_limit(None)
            del self._timed[held]
        if held._is_overdue and limit_s is not None:
            raise TimeLimitExceeded(limit_s)
        durations.longest_s = max(durations.longest_s, self._loop.now() - began_at)

    def when_stuck(self, held: object, call: Callable[[], object]) -> None:
        """Call a function if the work on `held` has not ended in time after its limit."""
        if isinstance(held, HeldWork):
            self._timed[held].on_stuck = call

    def _act(self, held: HeldWork, timed: _Timed, now: float, nursery: Nursery) -> None:
        lasted_s = now - timed.began_at
        timed.due_at = now + max(lasted_s, LONG_S)
        if held._has_finished and not held._is_overdue:
            return
        if timed.limit_s is None:
            LOG.warning(
                "the work on %s has lasted %d s, which is unusual: a time_limit would end it", held.name, lasted_s
            )
        elif not held._is_overdue:
            self._end(held, timed.limit_s)
            timed.due_at = now + WIND_DOWN_S
        else:
            LOG.error("the work on %s cannot be stopped, and goes on without its fence after %d s", held.name, lasted_s)
            if not timed.is_stuck:
                timed.is_stuck = True
                # The end of its block would record the failure, and may never come.
                nursery.start_soon(held._session.leave, held._contender)
                timed.on_stuck()

    def _end(self, held: HeldWork, limit_s: float) -> None:
        if not held._is_overdue:
            LOG.error("the work on %s has failed: it has passed its time limit of %g s", held.name, limit_s)
            held._mark_overdue()
