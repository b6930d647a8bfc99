"""The process-wide effects of a supervisor: signal handlers, logging setup, forks, and a forced exit if threads hang.

A supervisor takes over signals and logging only when it acts as the main program.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Any, Final, NoReturn

from coord.system import forks

_LOG_FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"
_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
_EXIT_S: Final = 5.0

_replaced: Final[dict[int, Any]] = {}
"""The process's original signal handlers, saved while a supervisor has installed its own. It is empty otherwise."""
_forking: Final = threading.local()


@contextmanager
def as_main_program(stop: Callable[[bool], object]) -> Iterator[None]:
    """Handle SIGTERM and SIGINT by calling `stop(at_once)` while the block runs, and set up default logging.

    `at_once` is True for a SIGINT that follows an earlier signal. Logging that the program has configured is left
    alone.
    """
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError(
            "main() must be called from the main thread, because it handles signals: in other threads, call run() and "
            "stop() instead"
        )
    is_stopping = False

    def on_signal(number: int, _: object) -> None:
        nonlocal is_stopping
        # Only a repeated Ctrl-C cuts the grace period short. SIGTERM often arrives twice anyway: once from systemd, and
        # once from a wrapper that forwards it.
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
    """Force the process to exit with status 1 if it is still running after `_EXIT_S` seconds.

    Hung work may be stuck in an executor's thread. Both the executor's `with` block and the interpreter's shutdown
    would wait for that thread forever.
    """
    timer = threading.Timer(_EXIT_S, os._exit, [1])
    timer.daemon = True
    timer.start()


def limit_exit_if_uncaught(error: BaseException) -> None:
    """Call `limit_exit` if `error` ends up as an uncaught exception.

    A program that catches the error is not forced to exit, because it may have other work to do.
    """
    report = sys.excepthook

    def limit_and_report(kind: type[BaseException], uncaught: BaseException, trace: TracebackType | None) -> None:
        if uncaught is error:
            limit_exit()
        report(kind, uncaught, trace)

    sys.excepthook = limit_and_report


@contextmanager
def ending_child() -> Iterator[None]:
    """Exit the process if the work function has forked, and the child returns or raises, as with `sys.exit`.

    The child must not continue in the supervisor's code. In a worker thread, it would wait for more work forever. On an
    event loop, it would clean up its parent's connections.
    """
    before = forks.count()
    try:
        yield
    except BaseException as error:
        if forks.count() != before:
            _exit(error)
        raise
    if forks.count() != before:
        _exit(SystemExit())


def _exit(error: BaseException) -> NoReturn:
    status = 1
    try:
        if isinstance(error, SystemExit) and isinstance(error.code, int | None):
            status = error.code or 0
        else:
            traceback.print_exception(error)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(status)


def _restore_handlers() -> None:
    for number, handler in _replaced.items():
        signal.signal(number, signal.SIG_DFL if handler is None else handler)
    _replaced.clear()


def _before_fork() -> None:
    """Block SIGTERM and SIGINT during a fork, until the child has restored the original handlers.

    Otherwise a signal can be lost:

    1. The parent forks, and immediately terminates the child.
    2. The child still has the supervisor's handler, so Python only marks the signal as pending.
    3. Python clears pending signals in a new child. The child keeps running, and the parent waits for it forever.
    """
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS) if _replaced else None


def _after_fork() -> None:
    if (mask := getattr(_forking, "mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _in_child() -> None:
    if _replaced:
        _restore_handlers()
        signal.set_wakeup_fd(-1)  # otherwise the child's signals would wake the parent's event loop as its own
    _after_fork()


if hasattr(os, "register_at_fork"):  # Windows has no forks
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
