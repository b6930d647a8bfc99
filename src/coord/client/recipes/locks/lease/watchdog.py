"""A thread that warns while a program blocks the event loop that renews its leases, and finds the line that does."""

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

from coord.client.program.log import LOG, warn
from coord.client.recipes.locks.lease.stalls import Sleep, Stalls

TICK_S: Final = 0.25
_LIBRARIES: Final = (threading.__file__.removesuffix("threading.py"), f"-packages{os.sep}", "<frozen ")


@define(eq=False)
class Watchdog:
    """It renews nothing: a program that hangs must lose its locks."""

    stalls: Stalls
    _is_loop_closed: Callable[[], bool]
    _warn_after_s: float | None = None
    _loop_thread: int = field(factory=threading.get_ident)
    _has_thread: bool = False
    _lock: threading.Lock = field(factory=threading.Lock)
    _warned: Sleep | None = None

    def watch(self, warn_after_s: float) -> None:
        """Warn of each stall that reaches this length, until `stop`."""
        # Sessions must also work in a process that can start no more threads.
        with self._lock, suppress(RuntimeError, MemoryError):
            self._warn_after_s = warn_after_s
            if not self._has_thread:
                threading.Thread(target=self._run, name="coord watchdog", daemon=True).start()
                self._has_thread = True

    def stop(self) -> None:
        """Let the thread end at its next tick. So short sessions that follow each other share one thread."""
        self._warn_after_s = None

    def _run(self) -> None:
        while True:
            time.sleep(TICK_S)
            with self._lock:
                if (warn_after_s := self._warn_after_s) is None:
                    self._has_thread = False
                    return
            # A client that ends in order stops the watchdog before its event loop is closed.
            if self._is_loop_closed() and self._warn_after_s is not None:
                warn("an event loop was closed before its client, whose locks and waits now end with their TTL")
                return
            self._check(self.stalls.sleeps[-1], warn_after_s)

    def _check(self, sleep: Sleep, warn_after_s: float) -> None:
        if sleep.late_s(self.stalls.clock()) <= 0:
            return
        if sleep is not self._warned:
            sleep.place = place_of(sys._current_frames().get(self._loop_thread))
        # Ticks are counted, not time. After a pause of the whole process, this thread may run before the loop does.
        sleep.watched_s += TICK_S
        if sleep.watched_s >= warn_after_s and sleep is not self._warned:
            self._warned = sleep
            LOG.warning("sessions are in danger: so far, %s", self.stalls.describe(sleep))


def place_of(innermost: FrameType | None) -> str:
    """Return the innermost line of the running task that is not in a library, or else the line of its coroutine."""
    frame = innermost
    while frame is not None:
        code = frame.f_code
        if code.co_flags & CO_COROUTINE or not any(part in code.co_filename for part in _LIBRARIES):
            return f"{code.co_filename}:{frame.f_lineno} in {code.co_name}"
        frame = frame.f_back
    return "an unknown line"
