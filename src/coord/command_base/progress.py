"""How far a command's work has come. The work only counts here, and `cli/progress.py` shows that at a terminal.

A process runs one command on one terminal, so it has one current phase, and no caller has to pass that along.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import BinaryIO, Final, Self

BYTES: Final = "bytes"
KEYS: Final = "keys"
_current: Phase | None = None


class Phase:
    """A part of the work. `total` is 0 while it is unknown. Without a `unit`, only the share that is done is shown."""

    def __init__(self, name: str, total: int = 0, unit: str = "") -> None:
        self.name = name
        self.total = total
        self.unit = unit
        self.done = 0
        self.began_s = 0.0

    def begin(self) -> Self:
        """Make this the current phase. Phases that take turns keep their counts and their first start."""
        global _current  # noqa: PLW0603
        self.began_s = self.began_s or time.monotonic()
        _current = self
        return self

    def advance(self, count: int) -> None:
        """Count more work as done. This is a callback for the layers that cannot import this module."""
        self.done += count

    def counted[Item](self, items: Iterable[Item]) -> Iterator[Item]:
        """Yield the items, and count each as done when the next is asked for."""
        for item in items:
            yield item
            self.done += 1


def current_phase() -> Phase | None:
    """Return the phase that has begun last, unless it has ended."""
    return _current


def end_phase() -> None:
    """Note that there is no work to show until the next phase begins."""
    global _current  # noqa: PLW0603
    _current = None


def counted_read(name: str, file: BinaryIO) -> Callable[[int], bytes]:
    """Begin the phase `name`, and return a `file.read` that advances it. Only a regular file has a total."""
    phase = Phase(name, unit=BYTES).begin()
    with suppress(OSError):  # a stream in memory has no descriptor
        if stat.S_ISREG((found := os.fstat(file.fileno())).st_mode):
            phase.total = found.st_size

    def read(length: int) -> bytes:
        data = file.read(length)
        phase.done += len(data)
        return data

    return read
