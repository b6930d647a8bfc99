"""What a supervisor does to the whole process. It may do so only when it is the main program."""

from __future__ import annotations

import logging
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

_LOG_FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"


@contextmanager
def as_main_program(stop: Callable[[bool], object]) -> Iterator[None]:
    """Call `stop(at_once)` from the handlers of SIGTERM and SIGINT. Set up logging, unless the program has done so."""
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError("only the main thread gets signals: in another one, call run() and stop() instead of main()")
    is_stopping = False

    def on_signal(number: int, _: object) -> None:
        nonlocal is_stopping
        # SIGTERM often comes twice: from systemd, and from a wrapper that passes it on.
        at_once, is_stopping = is_stopping and number == signal.SIGINT, True
        stop(at_once)

    logging.basicConfig(format=_LOG_FORMAT)
    before = {number: signal.signal(number, on_signal) for number in (signal.SIGTERM, signal.SIGINT)}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
