"""Reads files on other threads, so that a stalled disk cannot block the event loop (S54).

Certificates and the CA are stored beside the data. On a network file system, even checking their modification times can
block on the storage.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

import trio

from coord.observe.stalls import disk_wait

_WAIT_S: Final = 0.05
"""How long the event loop waits for a file read on a thread. A healthy disk answers sooner. A stalled disk blocks the
loop for this long only once, because no new read starts until that one has finished."""


async def off_loop[T](read: Callable[[], T]) -> T:
    """Call `read` on another thread, and return its result."""
    try:
        return await trio.to_thread.run_sync(read, abandon_on_cancel=True)
    except RuntimeError:
        return read()  # No thread could be started, which must not end the node.


class Latest[T]:
    """Gives a caller that cannot await the result of a blocking `read`, or the last result if the disk stalls."""

    def __init__(self, read: Callable[[], T], first: T) -> None:
        self._read = read
        self._value = first
        self._thread: threading.Thread | None = None
        self._reading = threading.Lock()

    @disk_wait()
    def get(self) -> T:
        """Read again on a thread, wait briefly, and return the newest result that is available.

        If the previous read is still blocked, return the old result at once.
        """
        if self._thread is None or not self._thread.is_alive():
            self._thread = threading.Thread(target=self.update, name="coord-read", daemon=True)
            try:
                self._thread.start()
            except RuntimeError:
                self.update()  # No thread could be started, so read on this one.
            else:
                self._thread.join(_WAIT_S)
        return self._value

    def update(self) -> None:
        """Refresh the value by calling `read` on the current thread, however long that blocks."""
        with self._reading:
            self._value = self._read()
