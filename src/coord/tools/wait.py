"""How commands wait for a cluster: which errors they outlast, how often they try, and when they give up (S45)."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

from coord.client.core.retry import is_outage
from coord.client.recipes.outages import PAUSE_S
from coord.errors import SessionLost

_FIRST_PAUSE_S: Final = 0.1
"""A person does not notice this delay."""
_GROWTH: Final = 0.25
"""The share of the time so far by which a pause is longer. So a long wait costs the cluster little."""


def may_pass(error: BaseException) -> bool:
    """Return whether waiting can help."""
    return is_outage(error) or isinstance(error, SessionLost)


class Wait:
    """One wait of at most `limit_s`, which begins now. Its pauses grow from `pause_s` to `pause_s_max`."""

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
        """Let the limit count from now."""
        self._advanced = time.monotonic()

    def outlasts(self, error: BaseException) -> bool:
        """Return whether to try again after `error`."""
        return may_pass(error) and not self.is_over

    def pause(self) -> None:
        """Sleep until the next try."""
        time.sleep(min(self._pause_s + self.waited_s * _GROWTH, self._pause_s_max))

    def until(self, is_done: Callable[[], bool]) -> bool:
        """Return True once `is_done` does, or False if the wait is over before."""
        while not is_done():
            if self.is_over:
                return False
            self.pause()
        return True
