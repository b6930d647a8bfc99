"""Throttles background work, such as writing and loading snapshots.

Without it, such work would run as fast as one thread can, and take the CPUs from members and their clients.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from attrs import define, field

from coord.limits import BACKUP_SHARE, SNAPSHOT_SHARE

PAUSE_S_MAX = 0.1
"""The longest pause, so that the work also ends on a very busy machine."""
BUSY_S = 0.1
"""Others count as busy for this long after their last progress."""
_WAIT_MAX = 2.0
"""Waiting counts up to this many times the work's own CPU time. Without the bound, a busy machine would slow the
work down so much that a lagging follower could never catch up."""


@define
class Throttle:
    """Pauses work between its slices. All calls are on the thread that does the work.

    While a slice waited, others used the CPU, the interpreter or the disk. The work then pauses for as long again,
    up to a bound. On an idle machine, it pauses so that it uses only a `share` of the time.

    Work that is in no hurry has a `busy_share`. That holds instead while `progress` keeps changing.
    """

    share: float
    clock: Callable[[], float] = time.monotonic
    cpu_clock: Callable[[], float] = time.thread_time
    sleep: Callable[[float], None] = time.sleep
    busy_share: float = 0.0
    progress: Callable[[], int] = lambda: 0
    _seen: int = field(init=False, default=0)
    _busy_until: float = field(init=False, default=float("-inf"))
    _began: tuple[float, float] | None = field(init=False, default=None)

    def due_pause_s(self) -> float:
        """Return how long to pause after the slice that ends now, or 0 at the first call. The next slice begins."""
        before = self._began
        now = (self.clock(), self.cpu_clock())
        self._began, seen, self._seen = now, self._seen, self.progress()
        if before is None:
            return 0.0
        if self._seen != seen:
            self._busy_until = now[0] + BUSY_S
        took_s = now[0] - before[0]
        used_s = now[1] - before[1]
        waited_s = min(max(0.0, took_s - used_s), _WAIT_MAX * used_s)
        share = self.busy_share if now[0] < self._busy_until else self.share
        return min(waited_s + used_s * (1 / share - 1), PAUSE_S_MAX)

    def pause(self) -> None:
        """Sleep for the time that the slice that ends now requires."""
        if due_pause_s := self.due_pause_s():
            self.sleep(due_pause_s)
            self._began = self.clock(), self.cpu_clock()


def snapshot_throttle() -> Callable[[], None]:
    """Return the pause function for work on a snapshot. A member waits for that, so it gets a large share."""
    return Throttle(SNAPSHOT_SHARE).pause


def backup_throttle(progress: Callable[[], int]) -> Callable[[], None]:
    """Return the pause function for work on a backup. `progress` changes while clients write, and they come first."""
    return Throttle(SNAPSHOT_SHARE, busy_share=BACKUP_SHARE, progress=progress).pause
