"""Reports a sync that hangs on the main loop. The loop cannot do that, so a thread does."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import monotonic
from typing import Final

from coord.limits import DISK_STUCK_S


class InlineSyncs:
    """Knows since when the loop waits for a sync."""

    def __init__(self, stuck_s: float) -> None:
        self._stuck_s = stuck_s
        self._current: tuple[str, float] | None = None
        self._reporting = threading.Lock()

    def run(self, what: str, sync: Callable[[], object]) -> None:
        """Call `sync`, which writes to `what`."""
        began = monotonic()
        self._current = what, began
        try:
            sync()
        finally:
            self._current = None
            if monotonic() - began >= self._stuck_s:
                # The log has no lock of its own, so the loop must not go on while the thread writes a line.
                with self._reporting:
                    pass

    @contextmanager
    def monitored(self, report: Callable[[str, float], None]) -> Iterator[None]:
        """Call `report(what, seconds)` again and again while a sync is stuck. The loop is blocked during the call."""
        has_ended = threading.Event()

        def monitor() -> None:
            seen: tuple[str, float] | None = None
            while not has_ended.wait(self._stuck_s):
                with self._reporting:
                    # Seen twice, because a process that was paused in a sync would else blame its disk.
                    before, seen = seen, self._current
                    if seen is not None and seen is before:
                        report(seen[0], monotonic() - seen[1])

        threading.Thread(target=monitor, name="coord-syncs", daemon=True).start()
        try:
            yield
        finally:
            has_ended.set()


INLINE_SYNCS: Final = InlineSyncs(DISK_STUCK_S)
"""Those of this process."""
