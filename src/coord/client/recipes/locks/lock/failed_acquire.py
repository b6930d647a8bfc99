"""Tells the `release` after a thread's failed `acquire` from that of a lock which was handed to the thread."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Final

from coord.errors import LockTimeout

_CAN_PAUSE: Final = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR


class FailedAcquire:
    """The last `acquire` of a thread, on an object that threads share. `held` has the blocks of that moment."""

    def __init__(self, error: BaseException, held: Iterable[object]) -> None:
        self._is_misuse = isinstance(error, ValueError) and not isinstance(error, LockTimeout)
        self._held = list(held)
        self._job = _current_job()
        self._calls = _current_calls()

    def forbids(self, block: object) -> bool:
        """Return True if the `release` that the thread calls now may be the `finally` of this `acquire`."""
        if self._is_misuse:
            # The thread was told that it holds the lock, and to release it first.
            return isinstance(sys.exception(), ValueError)
        # The lock may have changed hands since the failure. So only another job of a worker may release it.
        return block in self._held or not self._is_in_another_job()

    def _is_in_another_job(self) -> bool:
        if self._job is not None:
            return self._job is not _current_job()
        if any(code.co_flags & _CAN_PAUSE for code, _ in self._calls):
            return False  # any later job may resume it
        # A worker's loop calls each job from the same place. A function that has gone on to another place may be in its
        # `finally`, also if a helper has hidden the failure from it.
        for (code, place), (code_now, place_now) in zip(self._calls, _current_calls(), strict=False):
            if code is not code_now:
                return True
            if place != place_now:
                break
        return False


def _current_calls() -> list[tuple[CodeType, int]]:
    """Return where each running function is, the outermost first. Frames would keep the program's objects alive."""
    return [(frame.f_code, frame.f_lasti) for frame, _ in walk_stack(sys._getframe(1))][::-1]


def _current_job() -> FrameType | None:
    """Return the frame in which a `ThreadPoolExecutor` runs the caller, or None."""
    frame = sys._getframe().f_back
    while frame is not None and frame.f_code.co_qualname != "_WorkItem.run":
        frame = frame.f_back
    return frame
