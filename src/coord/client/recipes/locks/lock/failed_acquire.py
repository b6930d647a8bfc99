"""Tells the `release` after a thread's failed `acquire` from that of a lock which was handed to the thread."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from types import FrameType

from coord.errors import LockTimeout


class FailedAcquire:
    """The last `acquire` of a thread, on an object that threads share. `held` has the blocks of that moment."""

    def __init__(self, error: BaseException, held: Iterable[object]) -> None:
        self._is_misuse = isinstance(error, ValueError) and not isinstance(error, LockTimeout)
        self._held = list(held)
        self._job = _current_job()

    def forbids(self, block: object) -> bool:
        """Return True if the `release` that the thread calls now may be the `finally` of this `acquire`."""
        if self._is_misuse:
            # The thread was told that it holds the lock, and to release it first.
            return isinstance(sys.exception(), ValueError)
        # The lock may have changed hands since the failure. So only another job of a thread pool is beyond doubt.
        return block in self._held or self._job is _current_job()


def _current_job() -> FrameType | None:
    """Return the frame in which a `ThreadPoolExecutor` runs the caller, or None."""
    frame = sys._getframe().f_back
    while frame is not None and frame.f_code.co_qualname != "_WorkItem.run":
        frame = frame.f_back
    return frame
