"""How commands wait for a cluster: which errors they retry, how often, and when they give up (S45)."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

from coord.client.core.retry import is_outage
from coord.client.recipes.outages import PAUSE_S
from coord.errors import SessionLost

_FIRST_PAUSE_S: Final = 0.1
"""The first pause between attempts. It is short enough that a person does not notice it."""
_GROWTH: Final = 0.25
"""Each pause is lengthened by this fraction of the time waited so far, so that a long wait puts little load on the
cluster."""


def may_pass(error: BaseException) -> bool:
    """Return whether `error` may be temporary, so that waiting and retrying can help."""
    return is_outage(error) or isinstance(error, SessionLost)


class Wait:
    """A timeout of `limit_s` for a retry loop, starting now.

    Pauses between attempts grow from `pause_s` to `pause_s_max`.
    """

    def __init__(
        self, limit_s: float = math.inf, *, pause_s: float = _FIRST_PAUSE_S, pause_s_max: float = PAUSE_S
    ) -> None:
        self._limit_s = limit_s
        self._pause_s = pause_s
        self._pause_s_max = pause_s_max
        self._began = self._advanced = time.monotonic()

    @property
    def waited_s(self) -> float:
        """The time since the wait has begun."""
        return time.monotonic() - self._began

    @property
    def is_over(self) -> bool:
        """True once it is time to give up."""
        return time.monotonic() - self._advanced >= self._limit_s

    def note_progress(self) -> None:
        """Restart the timeout, because the awaited work has made progress."""
        self._advanced = time.monotonic()

    def outlasts(self, error: BaseException) -> bool:
        """Return whether to try again after `error`."""
        return may_pass(error) and not self.is_over

    def pause(self) -> None:
        """Sleep until the next try."""
        time.sleep(min(self._pause_s + self.waited_s * _GROWTH, self._pause_s_max))

    def until(self, is_done: Callable[[], bool]) -> bool:
        """Poll `is_done` until it returns True. Return False if the timeout expires first."""
        while not is_done():
            if self.is_over:
                return False
            self.pause()
        return True
