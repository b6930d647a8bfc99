"""Runs the `coord` command, and notes the longest pause of its event loop in a file.

    python bench/harness/timed_node.py FILE serve …

A pause is the CPU time of the loop's thread between two polls of its sockets. Other programs on the machine do
not change it.
"""

from __future__ import annotations

import mmap
import resource
import sys
import time
from functools import partial
from pathlib import Path

import trio

from coord.cli.main import main
from coord.limits import GIB

MEMORY_BYTES_MAX = 4 * GIB
"""A node that needs more ends, and leaves the machine alive."""
LONGEST = 0
BEGAN = 1
"""The places of two numbers in the file: the longest pause, and when the running one began (0 if the loop waits)."""


def numbers_of(path: Path) -> memoryview[float]:
    """Return the numbers in the file. All processes see each change at once."""
    with path.open("r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("d")


class Pauses(trio.abc.Instrument):
    def __init__(self, path: Path) -> None:
        self._numbers = numbers_of(path)

    def after_io_wait(self, timeout: float) -> None:
        self._numbers[BEGAN] = time.thread_time()

    def before_io_wait(self, timeout: float) -> None:
        numbers = self._numbers
        if numbers[BEGAN]:
            numbers[LONGEST] = max(numbers[LONGEST], time.thread_time() - numbers[BEGAN])
            numbers[BEGAN] = 0.0


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    trio.run = partial(trio.run, instruments=[Pauses(Path(sys.argv.pop(1)))])  # type: ignore[assignment]
    sys.exit(main())
