"""Divides long work, such as applying a large entry, into slices between which the event loop can run (S39).

Work is counted, not timed, because the state machine has no clock. Where a slice ends never affects a result.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

type Steps[T] = Generator[None, None, T]
"""A generator that does long work in slices. It yields after each slice so that the event loop can run, and returns the
result."""

SLICE_WORK = 1_000
"""The work units in one slice, which takes about 5 ms. Changing or reading a key costs 1 unit, and so does each KiB of
data. Simulators lower this, so that small entries are sliced too."""
WRITE_WORK: Final = 2
"""The fixed cost of one write in work units, on top of the cost of its keys."""


class SliceBudget:
    """Counts the work done since the last yield to the event loop, to decide when to yield again."""

    __slots__ = ("work",)

    def __init__(self) -> None:
        self.work = 0

    def should_yield(self, work: int = 0) -> bool:
        """Add `work` units. If the slice's budget is used up, reset it and return True: the caller should yield."""
        self.work += work
        if self.work < SLICE_WORK:
            return False
        self.work = 0
        return True


def slice_keys() -> int:
    """Return how many keys to take from the index at once."""
    return SLICE_WORK


def run[T](steps: Generator[object, None, T]) -> T:
    """Run all steps at once, and return their result."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            result: T = stop.value
            return result
