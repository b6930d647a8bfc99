"""Reports when a problem begins, changes and ends, and is silent in between."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field

UNREACHABLE: Final = "the cluster cannot be reached: continuing with the last known state"
REACHABLE: Final = "the cluster can be reached again"


@define
class Status:
    """Tracks one ongoing problem, and reports only when it changes. `recovery` is the message for when it clears."""

    _report: Callable[[str], None]
    _recovery: str
    _problem: str = field(default="", init=False)

    def set(self, problem: str) -> None:
        """Set the current problem, and report it if it has changed. An empty string means that there is none."""
        if problem != self._problem:
            self._problem = problem
            self._report(f"Warning: {problem}" if problem else self._recovery)
