"""Keeps coord's timers on the real clock under Trio and asyncio, in a program that has imported freezegun.

freezegun fakes the clocks of both event loops. Their timers then never fire while the time is frozen, and all fire
at once when it jumps, as it does at the start of a freeze. So coord gives the event loop no deadline. A thread waits
for each deadline instead, and then tells the event loop. The program's own timers keep following the faked time.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Final, Self

from attrs import evolve

from coord.loops.loop import Loop
from coord.system import forks
from coord.system.real_time import monotonic

_WAIT_S_MAX: Final = 60.0


class _Alarms:
    """Calls functions at their times, from one thread that runs only while an alarm is set."""

    def __init__(self) -> None:
        self.reset_after_fork()
        forks.register(self)

    def reset_after_fork(self) -> None:
        """Drop the parent's alarms, whose thread does not exist in a forked child."""
        self._changed = threading.Condition()
        self._due: dict[Callable[[], object], float] = {}
        self._has_thread = False

    def set(self, ring: Callable[[], object], delay_s: float) -> None:
        """Have the thread call `ring` after `delay_s`."""
        forks.count()
        with self._changed:
            if not self._has_thread:
                threading.Thread(target=self._run, name="coord timers", daemon=True).start()
                self._has_thread = True
            self._due[ring] = monotonic() + delay_s
            self._changed.notify()

    def cancel(self, ring: Callable[[], object]) -> None:
        """Remove an alarm. This does nothing if it has already rung."""
        with self._changed:
            self._due.pop(ring, None)
            if not self._due:
                self._changed.notify()

    def _run(self) -> None:
        with self._changed:
            while self._due:
                self._changed.wait(min(self._ring_due(), _WAIT_S_MAX))
            self._has_thread = False

    def _ring_due(self) -> float:
        """Ring the alarms that are due, and return the seconds until the next one."""
        now = monotonic()
        # Iterate over a copy. The garbage collector may run on this thread, and exit the scope of an abandoned task.
        for ring, due_at in self._due.copy().items():
            if due_at <= now:
                self._due.pop(ring, None)
                with suppress(RuntimeError):  # the event loop has ended
                    ring()
        return min(self._due.copy().values(), default=now) - now


_ALARMS: Final = _Alarms()


class _Scope:
    """A cancel scope of the event loop `base`, with a deadline on the real clock `now`."""

    def __init__(
        self, base: Loop, now: Callable[[], float], *, deadline: float = math.inf, shield: bool = False
    ) -> None:
        self._base = base
        self._now = now
        self._inner = base.scope(shield=shield)
        self._deadline = deadline
        self._is_active = False
        self._alarm: Callable[[], object] | None = None

    def __enter__(self) -> Self:
        self._is_active = True
        self._check()
        self._inner.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        self._is_active = False
        self._cancel_alarm()
        return self._inner.__exit__(kind, error, trace)

    @property
    def deadline(self) -> float:
        """When the block is cancelled."""
        return self._deadline

    @deadline.setter
    def deadline(self, deadline: float) -> None:
        self._deadline = deadline
        self._check()

    @property
    def cancelled_caught(self) -> bool:
        """Return True if the block ended because it was cancelled."""
        return self._inner.cancelled_caught

    def cancel(self) -> None:
        """Cancel the block."""
        self._inner.cancel()

    def _check(self) -> None:
        """Let the block time out if its deadline has passed, and otherwise set an alarm to check again then."""
        if not self._is_active:
            return
        self._cancel_alarm()
        left_s = self._deadline - self._now()
        # Minus infinity has passed on any clock, whatever time is faked.
        self._inner.deadline = -math.inf if left_s <= 0 else math.inf
        if 0 < left_s < math.inf:
            self._alarm = partial(self._base.from_thread(), self._check)
            _ALARMS.set(self._alarm, left_s)

    def _cancel_alarm(self) -> None:
        if self._alarm is not None:
            _ALARMS.cancel(self._alarm)
            self._alarm = None


def with_real_timers(base: Loop, clock: Callable[[], Callable[[], float]]) -> Loop:
    """Return `base` with all its timers on a real clock. `clock` returns that clock for the running event loop."""

    def now() -> float:
        return clock()()

    async def sleep_until(deadline: float) -> None:
        with _Scope(base, now, deadline=deadline):
            await base.sleep_forever()

    async def sleep(seconds: float) -> None:
        await sleep_until(now() + seconds)

    return evolve(base, scope=partial(_Scope, base, now), now=now, clock=clock, sleep=sleep, sleep_until=sleep_until)
