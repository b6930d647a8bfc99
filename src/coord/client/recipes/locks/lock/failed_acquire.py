"""Detects a `release()` in the `finally` or `except` clause that handles the same thread's failed `acquire()`.

Such a call would otherwise release the lock that another thread holds. The failure is recorded on the exception object,
so no state is left once the program has handled the exception.
"""

from __future__ import annotations

import os
import sys
import threading
from typing import Final

_MARKS: Final = "_failed_acquires"


def mark_failure(error: BaseException, lock: object) -> None:
    """Record on `error` that it was raised by this thread's `acquire()` of `lock`.

    The marks form a set, because several threads may receive the same exception object.
    """
    vars(error).setdefault(_MARKS, set()).add(_mark(lock))


def handles_failure(lock: object) -> bool:
    """Return whether this thread is handling an exception from its own failed `acquire()` of `lock`.

    Chained exceptions and the members of exception groups count too.
    """
    errors = [sys.exception()]
    seen = set[int]()
    while errors:
        if (error := errors.pop()) is None or id(error) in seen:
            continue
        if _mark(lock) in vars(error).get(_MARKS, ()):
            return True
        seen.add(id(error))
        errors += error.__context__, error.__cause__
        if isinstance(error, BaseExceptionGroup):
            errors += error.exceptions
    return False


def _mark(lock: object) -> tuple[int, int, int]:
    # This tuple is stored on the exception of a failed `acquire()`, to say which thread failed on which lock. It
    # consists of numbers, so that the exception can still be pickled. The lock's `id` cannot be reused, because the
    # exception's traceback keeps the lock alive.
    return os.getpid(), threading.get_ident(), id(lock)
