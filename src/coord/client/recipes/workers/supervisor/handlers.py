"""Wrappers around the program's work functions, which the supervisors of both clients use.

They check the function's signature, log its errors, and make sure that a child process that it forks exits.
"""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from inspect import signature
from typing import Any, NoReturn

from coord.client.log import LOG
from coord.client.recipes.lock.held import Held
from coord.errors import CoordError
from coord.system import forks

Handler = Callable[[Any], Awaitable[object]]


class NotRun(Exception):
    """The work function returned a coroutine or generator that nobody runs, so the work has not been done."""


def require_one_argument(work: Callable[..., object]) -> None:
    """Raise `TypeError` unless `work` can be called with one argument.

    Otherwise every call would fail, and all items of a queue would end up being set aside.
    """
    try:
        with suppress(ValueError):  # some builtins have no signature
            signature(work, follow_wrapped=False).bind(None)
    except TypeError:
        raise TypeError(
            f"the work function must accept one argument (the item, partition or run), but {work!r:.60} does not"
        ) from None


@contextmanager
def logging_failure(held: Held, passes: Callable[[BaseException], bool] = lambda _: False) -> Iterator[None]:
    """Log an exception from the program's work with its traceback, unless it merely results from losing `held`.

    An error that is not an `Exception`, such as `SystemExit`, is converted to `RuntimeError`, unless `passes` returns
    True for it. Otherwise it would end the supervisor's task without counting as a failed attempt.
    """
    try:
        try:
            with _ending_child():
                yield
        except BaseException as error:
            if isinstance(error, Exception) or passes(error):
                raise
            raise RuntimeError(
                f"the work function raised {error!r}: to exit the program, call the supervisor's stop() instead"
            ) from error
    except Exception as error:
        if not (held.is_over and isinstance(error, CoordError)):
            LOG.exception("the work on %s has failed", held.name)
        raise


@contextmanager
def _ending_child() -> Iterator[None]:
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
