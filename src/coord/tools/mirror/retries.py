"""Decides which failures a mirror outlasts, and how many."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

from attrs import define

from coord.tools.mirror.json_client import MirrorError
from coord.tools.wait import Wait

Result = TypeVar("Result")

FAILURES_MAX: Final = 120
"""For work that ends by itself. That is enough for a restart of a cluster."""
DENIALS_MAX: Final = 30
"""For a user who was served before. Tools change a user by deleting it and adding it again."""


@define(eq=False)
class Retries:
    """Repeats work after failures. `on_failure` gets the text of each."""

    on_failure: Callable[[str], None]
    pause_s: float
    _denials_left: int = 0

    def served(self) -> None:
        """Note that the users of both clusters were allowed to copy keys."""
        self._denials_left = DENIALS_MAX

    def run(self, work: Callable[[], Result], failures_max: float = FAILURES_MAX) -> Result:
        """Return the result of `work`. Raises its `MirrorError` if that will not pass, or has come too often."""
        failures = 0
        wait = Wait(pause_s=self.pause_s, pause_s_max=self.pause_s)
        while True:
            try:
                return work()
            except MirrorError as error:
                failures += 1
                if failures > failures_max or not (error.is_transient or (error.is_denied and self._denials_left)):
                    raise
                self._denials_left -= error.is_denied
                self.on_failure(error.text)
            wait.pause()
