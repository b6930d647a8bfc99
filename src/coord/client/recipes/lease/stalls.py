"""Measures stalls: times when the task that renews leases could not run, as in a blocked loop or a paused process.

This lets the error for a lost session name the real cause, instead of blaming the cluster.
"""

from __future__ import annotations

import math
import time
from typing import Final

from attrs import define

from coord.client.clock import Clock, boot_time
from coord.protocol.lost_sessions import LossCause

STALL_S_MIN: Final = 0.5
"""The renewal task must wake up at least this late for it to count as a stall. Shorter delays are normal on a busy
machine."""
STALLS_KEPT: Final = 64
_BUSY_SHARE: Final = 0.1
"""If the process used at least this fraction of one CPU during a stall, it was busy and not paused. The threshold is
low, because the process may have had to share the CPU."""


@define(eq=False)
class Sleep:
    """One interval between two runs of the task that renews leases.

    If the task wakes up late, a stall began at some unknown time between `began_at` and `due_at`.
    """

    began_at: float
    due_at: float
    cpu_at_start_s: float
    ended_at: float = math.inf
    cpu_at_end_s: float = math.inf
    watched_s: float = 0.0
    """For how long the watchdog thread kept running while the renewal task was overdue. If this is a large part of the
    stall, the event loop was blocked, and the process as a whole was not paused."""
    place: str = ""
    """The source line that the watchdog blames for blocking the event loop, as chosen by `place_of`."""

    def late_s(self, now: float) -> float:
        """Return how many seconds late the renewal task woke up, or how late it is at `now` if it is still asleep."""
        return min(self.ended_at, now) - self.due_at


@define(eq=False)
class Stalls:
    """The recent stalls of the task that renews leases, followed by its current sleep. Any thread may read them."""

    clock: Clock
    sleeps: tuple[Sleep, ...] = ()

    def note_run(self, pause_s: float = 0.0) -> Sleep | None:
        """Record that the renewal task is running now, and should run again after `pause_s` seconds.

        Return the sleep that has just ended if it ended late enough to be a stall, or else None.
        """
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
        """Return why no renewal succeeded between `since` and `until`, as a cause and a clause for the error message.

        The clause is empty if there was no stall. Stalls are given as the cause only if they left the cluster less than
        `needed_s` to respond. Otherwise they are only mentioned.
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
        """Return a text that gives the total duration of these stalls, and the likely cause of the longest."""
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
        # Under a simulated clock, report no CPU time. Real CPU time says nothing about a simulated stall, and would
        # make the diagnosis differ from run to run.
        return time.process_time() if self.clock is boot_time else 0.0
