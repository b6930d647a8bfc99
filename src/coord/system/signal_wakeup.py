"""Wakes the main thread when a signal is delivered to another thread.

Python only runs signal handlers in the main thread, and does not interrupt a blocking call there if another thread
received the signal. The kernel usually delivers signals to the main thread. But a signal sent to a stopped process, as
by `kill %1`, may go to any thread.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

WAKE_SIGNAL: Final = signal.SIGURG
"""The signal used to wake the main thread. SIGURG is ignored by default, so one that arrives after the handler is
removed does no harm."""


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
