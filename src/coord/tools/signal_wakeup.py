"""Wakes the main thread when another thread has taken a signal.

Python runs signal handlers only in the main thread, and does not interrupt its wait for that. The kernel usually gives
a signal to the main thread. But any thread may take one that was sent to a stopped process, as by `kill %1`.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

WAKE_SIGNAL: Final = signal.SIGURG
"""Its default is to do nothing, so a late one does no harm."""


@contextmanager
def waking_main_thread() -> Iterator[None]:
    """During the block, interrupt the main thread's wait after each signal, so that the handler runs."""
    main = threading.get_ident()
    caught, catching = os.pipe()
    os.set_blocking(catching, False)

    def wake() -> None:
        while number := os.read(caught, 1):
            if number[0] != WAKE_SIGNAL:
                signal.pthread_kill(main, WAKE_SIGNAL)
        os.close(caught)

    threading.Thread(target=wake, name="coord-wakeup", daemon=True).start()
    handler = signal.signal(WAKE_SIGNAL, lambda *_: None)
    before = signal.set_wakeup_fd(catching, warn_on_full_buffer=False)
    try:
        yield
    finally:
        signal.set_wakeup_fd(before)
        signal.signal(WAKE_SIGNAL, handler)
        os.close(catching)
