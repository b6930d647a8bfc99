"""Divides the work of one entry into slices, so that the event loop can run in between (S39).

Work is counted, not timed: the state machine has no clock. Where a slice ends changes no result.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final, TypeVar

T = TypeVar("T")
Steps = Generator[None, None, T]
"""Work that yields at the end of each slice, and returns its result."""

SLICE_WORK = 1_000
"""The work of a slice, which takes about 5 ms. To change or read a key counts 1, and so does each KiB. Simulators lower
it, so that small entries are sliced too."""
WRITE_WORK: Final = 2
"""What a write costs besides its keys."""


class SliceBudget:
    """Counts the work of the current slice."""

    __slots__ = ("work",)

    def __init__(self) -> None:
        self.work = 0

    def should_yield(self, work: int = 0) -> bool:
        """Count work. Return True if the slice is full, and begin the next."""
        self.work += work
        if self.work < SLICE_WORK:
            return False
        self.work = 0
        return True


def slice_keys() -> int:
    """Return how many keys to take from the index at once."""
    return SLICE_WORK


def run(steps: Generator[object, None, T]) -> T:
    """Run all steps at once, and return their result."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            result: T = stop.value
            return result
