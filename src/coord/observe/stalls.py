"""Says why the main loop stalled: it worked, waited for the disk, or got no processor."""

from __future__ import annotations

import resource
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from attrs import define, field

_SCHEDSTAT: Final = Path("/proc/thread-self/schedstat")
_SAMPLES_KEPT: Final = 4
_NOTED_S: Final = 0.001
_disk_waits: Final[deque[tuple[float, float]]] = deque(maxlen=1024)
"""The start and end times of the most recent `disk_wait` blocks on the main thread."""


@contextmanager
def disk_wait() -> Iterator[None]:
    """Time a block in which the main loop may wait for a disk, so that a stall can be attributed to the disk.

    The kernel's counters cannot replace this, because they do not distinguish a frozen container from a blocked write.
    """
    began = time.monotonic()
    try:
        yield
    finally:
        ended = time.monotonic()
        if ended - began >= _NOTED_S and threading.current_thread() is threading.main_thread():
            _disk_waits.append((began, ended))


class Usage(NamedTuple):
    """The cumulative resource usage of the process at the monotonic time `at`."""

    at: float
    cpu_s: float
    runnable_s: float
    """How long the main thread was runnable but had to wait for a CPU. Only Linux reports this; elsewhere it is 0."""
    major_faults: int


def read_usage() -> Usage:
    """Return the usage of this process now."""
    used = resource.getrusage(resource.RUSAGE_SELF)
    try:
        runnable_s = int(_SCHEDSTAT.read_bytes().split()[1]) / 1e9
    except OSError:
        runnable_s = 0.0
    return Usage(time.monotonic(), used.ru_utime + used.ru_stime, runnable_s, used.ru_majflt)


@define
class StallCauses:
    """Finds the cause of a main loop stall by comparing the resource usage after it with a periodic sample from before.

    Because it works from samples, the loop does not need a system call in every iteration.
    """

    usage: Callable[[], Usage] = read_usage
    _samples: deque[Usage] = field(factory=lambda: deque(maxlen=_SAMPLES_KEPT))
    _continued_at: float = float("-inf")

    def sample(self) -> None:
        """Take a sample of the resource usage. Call this several times a second."""
        self._samples.append(self.usage())

    def on_continued(self, *_: object) -> None:
        """Record that SIGCONT arrived, which means that the process had been stopped.

        Without this, a process that was stopped in the middle of a sync would attribute the stall to its disk.
        """
        self._continued_at = self.usage().at

    def explain(self, stall_s: float) -> dict[str, object]:
        """Return the log fields that give the cause of a stall of `stall_s` seconds, which has just ended."""
        now = self.usage()
        began = now.at - stall_s
        before = next((one for one in reversed(self._samples) if one.at <= began), None)
        if before is None:
            return dict(UNKNOWN)
        was_stopped = self._continued_at >= began
        cpu_s = min(now.cpu_s - before.cpu_s, stall_s)
        runnable_s = max(0.0, now.runnable_s - before.runnable_s)
        waited_s = sum(max(0.0, min(end, now.at) - max(start, began)) for start, end in _disk_waits)
        disk_s = 0.0 if was_stopped else max(0.0, waited_s - runnable_s)
        if now.major_faults > before.major_faults and not was_stopped:
            # The store is mapped into memory, so a read of it waits for the disk in a page fault.
            disk_s = max(disk_s, stall_s - cpu_s - runnable_s)
        shares = {"work": cpu_s, "disk": disk_s, "processor": max(runnable_s, stall_s - cpu_s - disk_s)}
        cause = max(shares, key=shares.__getitem__)
        return {"cause": cause, "cpu_ms": cpu_s * 1000, "disk_ms": disk_s * 1000, "was_stopped": was_stopped}


UNKNOWN: Final[dict[str, object]] = dict.fromkeys(("cause", "cpu_ms", "disk_ms", "was_stopped"))
