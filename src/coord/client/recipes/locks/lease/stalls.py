"""Measures when the task that renews leases could not run, so that a loss is not blamed on the cluster."""

from __future__ import annotations

import math
import time
from typing import Final

from attrs import define

from coord.client.clock import Clock, boot_time
from coord.protocol.lost_sessions import LossCause

STALL_S_MIN: Final = 0.5
"""A busy machine delays a timer by less."""
STALLS_KEPT: Final = 64
_BUSY_SHARE: Final = 0.1
"""A process that has used this share of a processor was not paused. It may have to share that processor."""


@define(eq=False)
class Sleep:
    """The time between two runs of the task. If it ends late, a stall has begun between `began_at` and `due_at`."""

    began_at: float
    due_at: float
    cpu_at_start_s: float
    ended_at: float = math.inf
    cpu_at_end_s: float = math.inf
    watched_s: float = 0.0
    """How long the watchdog's thread has run after `due_at`."""
    place: str = ""
    """Where the watchdog has found the event loop."""

    def late_s(self, now: float) -> float:
        """Return how long the task was overdue until `now`."""
        return min(self.ended_at, now) - self.due_at


@define(eq=False)
class Stalls:
    """The last sleeps that ended late, and the current one. Any thread may read them."""

    clock: Clock
    sleeps: tuple[Sleep, ...] = ()

    def note_run(self, pause_s: float = 0.0) -> Sleep | None:
        """Note that the task runs, and is due again after `pause_s`. Return the sleep that ends, if it was a stall."""
        now = self.clock()
        new = Sleep(now, now + pause_s, self._cpu_s())
        if not self.sleeps or self.sleeps[-1].late_s(now) < STALL_S_MIN:
            self.sleeps = (*self.sleeps[:-1], new)
            return None
        stall = self.sleeps[-1]
        stall.ended_at = now
        stall.cpu_at_end_s = new.cpu_at_start_s
        self.sleeps = (*self.sleeps[-STALLS_KEPT:], new)
        return stall

    def explain(self, since: float, until: float, needed_s: float) -> tuple[LossCause, str]:
        """Return why nothing was renewed in this time, and the end of a sentence that is empty without a stall.

        Stalls are called the cause only if they have left the cluster less than `needed_s` to answer.
        """
        now = self.clock()
        stalls = [
            one for one in self.sleeps if one.late_s(now) >= STALL_S_MIN and one.due_at < until and one.ended_at > since
        ]
        if not stalls:
            return LossCause.UNANSWERED, ""
        stalled_s = sum(min(one.ended_at, until) - max(one.due_at, since) for one in stalls)
        cause, text = self._diagnose(*stalls)
        if until - since - stalled_s < needed_s:
            return cause, f", because {text}"
        return LossCause.UNANSWERED, f"; meanwhile, {text}"

    def describe(self, *stalls: Sleep) -> str:
        """Say how long these stalls were together, and what has caused the longest."""
        return self._diagnose(*stalls)[1]

    def _diagnose(self, *stalls: Sleep) -> tuple[LossCause, str]:
        now = self.clock()
        least_s = sum(one.late_s(now) for one in stalls)
        most_s = least_s + sum(one.due_at - one.began_at for one in stalls)
        span = " to ".join(dict.fromkeys((f"{least_s:.1f}", f"{most_s:.1f}")))
        duration = f"for {span} s" if len(stalls) == 1 else f"{len(stalls)} times, for {span} s in all"
        longest = max(stalls, key=lambda one: one.late_s(now))
        if longest.watched_s >= longest.late_s(now) / 3:
            return LossCause.BLOCKED, f"this program blocked its event loop {duration}, at {longest.place}"
        if min(longest.cpu_at_end_s, self._cpu_s()) - longest.cpu_at_start_s >= longest.late_s(now) * _BUSY_SHARE:
            text = f"this program blocked the client {duration}, with code that holds the GIL or does not yield"
            return LossCause.BLOCKED, text
        return LossCause.PAUSED, f"this process was paused {duration}, or a call blocked all its threads"

    def _cpu_s(self) -> float:
        # Real processor time says nothing about a simulated stall, and would make its text differ from run to run.
        return time.process_time() if self.clock is boot_time else 0.0
