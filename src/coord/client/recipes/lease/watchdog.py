"""A thread that warns when the program blocks the event loop that renews its leases, and names the blocking line."""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from inspect import CO_COROUTINE
from types import FrameType
from typing import Final

from attrs import define, field

from coord.client.default_fence import unfenced
from coord.client.log import LOG, warn
from coord.client.recipes.lease.stalls import Sleep, Stalls

TICK_S: Final = 0.25
_LIBRARIES: Final = (threading.__file__.removesuffix("threading.py"), f"-packages{os.sep}", "<frozen ")


@define(eq=False)
class Watchdog:
    """A thread that notices when the lease renewal task is overdue, and records where the event loop is stuck.

    It deliberately does not renew leases itself, because a program that hangs must lose its locks.
    """

    stalls: Stalls
    _is_loop_closed: Callable[[], bool]
    _warn_after_s: float | None = None
    _loop_thread: int = field(factory=threading.get_ident)
    _has_thread: bool = False
    _lock: threading.Lock = field(factory=threading.Lock)
    _warned: Sleep | None = None

    def watch(self, warn_after_s: float) -> None:
        """Start the thread if needed, and warn about each stall that lasts `warn_after_s`, until `stop` is called."""
        # Ignore a failure to start the thread. The watchdog is only a diagnostic, and sessions must work without it.
        with self._lock, suppress(RuntimeError, MemoryError):
            self._warn_after_s = warn_after_s
            if not self._has_thread:
                with unfenced():
                    threading.Thread(target=self._run, name="coord watchdog", daemon=True).start()
                self._has_thread = True

    def stop(self) -> None:
        """Ask the thread to exit at its next tick.

        If `watch` is called before then, the thread keeps running, so a series of short sessions shares one thread.
        """
        self._warn_after_s = None

    def _run(self) -> None:
        while True:
            time.sleep(TICK_S)
            with self._lock:
                if (warn_after_s := self._warn_after_s) is None:
                    self._has_thread = False
                    return
            # A client that is closed cleanly stops the watchdog before its event loop closes. So a closed loop with an
            # active watchdog means that the program never closed the client.
            if self._is_loop_closed() and self._warn_after_s is not None:
                warn(
                    "an event loop was closed while its coord client was still open, so that client's locks and places "
                    "in lock queues are released only when their TTL expires: close the client first"
                )
                return
            self._check(self.stalls.sleeps[-1], warn_after_s)

    def _check(self, sleep: Sleep, warn_after_s: float) -> None:
        if sleep.late_s(self.stalls.clock()) <= 0:
            return
        if sleep is not self._warned:
            sleep.place = place_of(sys._current_frames().get(self._loop_thread))
        # Count this thread's ticks, not elapsed time. After a pause of the whole process, this thread may wake before
        # the event loop does, and the pause must not be mistaken for a blocked loop.
        sleep.watched_s += TICK_S
        if sleep.watched_s >= warn_after_s and sleep is not self._warned:
            self._warned = sleep
            LOG.warning(
                "sessions may expire, because their leases are not being renewed: so far, %s",
                self.stalls.describe(sleep),
            )


def place_of(innermost: FrameType | None) -> str:
    """Return the file, line and function to blame for blocking the event loop, given its innermost stack frame.

    That is the innermost frame that either belongs to a coroutine, or is outside the standard library and installed
    packages.
    """
    frame = innermost
    while frame is not None:
        code = frame.f_code
        if code.co_flags & CO_COROUTINE or not any(part in code.co_filename for part in _LIBRARIES):
            return f"{code.co_filename}:{frame.f_lineno} in {code.co_name}"
        frame = frame.f_back
    return "an unknown line"
