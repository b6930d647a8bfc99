"""Decides which failures a mirror retries, and how many times."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

from coord.command_base.wait import Wait
from coord.copying.mirror.json_client import MirrorError

FAILURES_MAX: Final = 120
"""The most retries for a finite task, such as a cutover. That is enough to outlast a restart of a cluster."""
DENIALS_MAX: Final = 30
"""How often to retry after a denied login or permission, if the user had access before. Some tools update a user by
deleting it and adding it again."""


@define(eq=False)
class Retries:
    """Retries a mirror's work after failures. `on_failure` is called with the text of each error that is retried."""

    on_failure: Callable[[str], None]
    pause_s: float
    _denials_left: int = 0

    def served(self) -> None:
        """Record that both clusters have accepted the mirror's credentials, so that later denials are retried."""
        self._denials_left = DENIALS_MAX

    def run[Result](self, work: Callable[[], Result], failures_max: float = FAILURES_MAX) -> Result:
        """Call `work` until it succeeds. Raises its `MirrorError` if that is permanent, or after too many failures."""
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
