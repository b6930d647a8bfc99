"""Threads of the blocking client. They do not keep the program from ending."""

from __future__ import annotations

import _thread
import sys
import threading
from collections.abc import Callable


def require_threads() -> None:
    """Raise `RuntimeError` at the end of the interpreter, where a wait for another thread would never end."""
    if sys.is_finalizing():
        raise RuntimeError("the program is ending: no thread runs any more")


def start(work: Callable[..., object], *arguments: object, name: str | None = None) -> None:
    """Run `work` in a new thread. Raises `RuntimeError` if that is not possible.

    At the end of the interpreter, destructors may still ask for a thread, but it would never run.
    """
    require_threads()
    thread = threading.Thread(target=work, args=arguments, name=name, daemon=True)

    def begin() -> None:
        try:
            thread.start()
        except RuntimeError:
            # Use this thread instead.
            work(*arguments)

    # If a signal handler raises while a thread starts, the thread stays half started. Signal handlers run only in the
    # main thread, so another thread starts it.
    _thread.start_new_thread(begin, ())
