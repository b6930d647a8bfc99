"""Reads files for the event loop (S54).

Certificates and the CA lie beside the data. On a network file system, even a look at their times waits for the storage.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final, Generic, TypeVar

import trio

from coord.observe.stalls import disk_wait

_WAIT_S: Final = 0.05
"""A disk that works answers sooner. A stall costs the loop this much, once."""

T = TypeVar("T")


async def off_loop(read: Callable[[], T]) -> T:
    """Return what `read` returns on another thread."""
    try:
        return await trio.to_thread.run_sync(read, abandon_on_cancel=True)
    except RuntimeError:
        return read()  # a shortage of threads must not end the node


class Latest(Generic[T]):
    """The result of `read` for a caller that cannot await it: a new one, or the last one while the disk stalls."""

    def __init__(self, read: Callable[[], T], first: T) -> None:
        self._read = read
        self._value = first
        self._thread: threading.Thread | None = None
        self._reading = threading.Lock()

    @disk_wait()
    def get(self) -> T:
        """Read again, unless the last read still waits."""
        if self._thread is None or not self._thread.is_alive():
            self._thread = threading.Thread(target=self.update, name="coord-read", daemon=True)
            try:
                self._thread.start()
            except RuntimeError:
                self.update()  # as in `off_loop`
            else:
                self._thread.join(_WAIT_S)
        return self._value

    def update(self) -> None:
        """Read again on this thread, however long that takes."""
        with self._reading:
            self._value = self._read()
