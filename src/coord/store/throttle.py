"""Throttles background work, such as writing and loading snapshots.

Without it, such work would run as fast as one thread can, and take the CPUs from members and their clients.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from attrs import define, field

from coord.limits import BACKUP_SHARE, SNAPSHOT_SHARE

PAUSE_S_MAX = 0.1
"""The longest pause, so that throttled work still finishes on a very busy machine."""
BUSY_S = 0.1
"""The node counts as busy for this many seconds after the throttle's `progress` counter last changed."""
_WAIT_MAX = 2.0
"""The time that a slice of work spent waiting lengthens its pause by at most this multiple of its CPU time. Without the
bound, a busy machine would slow snapshots down so much that a lagging follower could never catch up."""


@define
class Throttle:
    """Slows down background work by sleeping between its slices. Call all methods on the thread that does the work.

    On an idle machine, the pauses limit the work to the fraction `share` of the time. If a slice took longer than its
    CPU time, others were using the CPU, the interpreter or the disk. That waiting time is added to the pause, up to a
    bound.

    For work that is not urgent, `busy_share` replaces `share` while the result of `progress` keeps changing.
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
        """Return how long to pause after the slice of work that just ended, and start timing the next slice.

        The first call returns 0.
        """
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
        """Sleep for as long as is due after the slice of work that just ended."""
        if due_pause_s := self.due_pause_s():
            self.sleep(due_pause_s)
            self._began = self.clock(), self.cpu_clock()


def snapshot_throttle() -> Callable[[], None]:
    """Return the function that throttles work on a snapshot.

    The work gets a large share of the time, because a member is waiting for the snapshot.
    """
    return Throttle(SNAPSHOT_SHARE).pause


def backup_throttle(progress: Callable[[], int]) -> Callable[[], None]:
    """Return the function that throttles work on a backup.

    `progress` changes while clients write. The backup then gets a smaller share of the time, to give them priority.
    """
    return Throttle(SNAPSHOT_SHARE, busy_share=BACKUP_SHARE, progress=progress).pause
