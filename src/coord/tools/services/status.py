"""Reports when a problem begins, changes and ends, and is silent in between."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field

UNREACHABLE: Final = "the cluster cannot be reached: the last known state stays"
REACHABLE: Final = "the cluster can be reached again"


@define
class Status:
    """The current problem of one thing. `recovery` is what to say at its end."""

    _report: Callable[[str], None]
    _recovery: str
    _problem: str = field(default="", init=False)

    def set(self, problem: str) -> None:
        """Note the problem; an empty one means that all is well."""
        if problem != self._problem:
            self._problem = problem
            self._report(f"Warning: {problem}" if problem else self._recovery)
