"""Clocks: one for lease deadlines, which keeps running while the machine is suspended, and one for timeouts."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

from coord.protocol.client_protocol import bad_timeout
from coord.system import real_time

type Clock = Callable[[], float]
"""A function that returns the seconds since an arbitrary moment, so only differences are meaningful."""

BOOT_TIME: Final = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))


def boot_time() -> float:
    """Return the seconds since the machine started, including the time while it was suspended.

    S24: a laptop that slept for longer than a TTL must find its locks lost. On Linux, the monotonic clocks of Python
    and Trio stop during that time. macOS has no CLOCK_BOOTTIME, but its CLOCK_MONOTONIC goes on.
    Windows has neither. There, Python's monotonic clock is GetTickCount64 or QueryPerformanceCounter, and both go on.
    """
    return real_time.monotonic() if BOOT_TIME is None else time.clock_gettime(BOOT_TIME)


def ends_at(timeout: float | None) -> float:
    """Return when a wait of `timeout` seconds ends, on the monotonic clock; None waits forever. Raises `TypeError`."""
    try:
        return math.inf if timeout is None else real_time.monotonic() + timeout
    except TypeError:
        raise bad_timeout(timeout) from None
