"""What a supervisor does to the whole process. It may do so only when it is the main program."""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Any, Final

_LOG_FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"
_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
_EXIT_S: Final = 5.0

_replaced: Final[dict[int, Any]] = {}
"""The handlers that the process had before, while a supervisor has its signals."""
_forking: Final = threading.local()


@contextmanager
def as_main_program(stop: Callable[[bool], object]) -> Iterator[None]:
    """Call `stop(at_once)` from the handlers of SIGTERM and SIGINT. Set up logging, unless the program has done so."""
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError("only the main thread gets signals: in another one, call run() and stop() instead of main()")
    is_stopping = False

    def on_signal(number: int, _: object) -> None:
        nonlocal is_stopping
        # SIGTERM often comes twice: from systemd, and from a wrapper that passes it on.
        at_once = is_stopping and number == signal.SIGINT
        is_stopping = True
        stop(at_once)

    logging.basicConfig(format=_LOG_FORMAT)
    _replaced.update({number: signal.getsignal(number) for number in _SIGNALS})
    try:
        for number in _SIGNALS:
            signal.signal(number, on_signal)
        yield
    finally:
        _restore_handlers()


def limit_exit() -> None:
    """End the process with status 1, unless it ends by itself in a moment.

    Work that hangs may hang in an executor. The end of that one's `with` block waits for it, and so does Python's exit.
    """
    timer = threading.Timer(_EXIT_S, os._exit, [1])
    timer.daemon = True
    timer.start()


def limit_exit_if_uncaught(error: BaseException) -> None:
    """Call `limit_exit` if the program dies of this error. One that catches it may have other work to do."""
    report = sys.excepthook

    def limit_and_report(kind: type[BaseException], uncaught: BaseException, trace: TracebackType | None) -> None:
        if uncaught is error:
            limit_exit()
        report(kind, uncaught, trace)

    sys.excepthook = limit_and_report


def _restore_handlers() -> None:
    for number, handler in _replaced.items():
        signal.signal(number, signal.SIG_DFL if handler is None else handler)
    _replaced.clear()


def _before_fork() -> None:
    """Hold signals back until the child has its own handlers.

    1. The parent forks, and at once terminates the child.
    2. The child still has the supervisor's handler, which only notes the signal.
    3. Python clears such notes in a child, and the parent waits for ever.
    """
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS) if _replaced else None


def _after_fork() -> None:
    if (mask := getattr(_forking, "mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _in_child() -> None:
    if _replaced:
        _restore_handlers()
        signal.set_wakeup_fd(-1)  # the parent's event loop would take the child's signals for its own
    _after_fork()


if hasattr(os, "register_at_fork"):  # Windows has no forks
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
