"""Tells whether a `release` comes from the `finally` or the `except` of the caller's own failed `acquire`.

The error itself carries that fact, so nothing remembers the failure once the program has handled it.
"""

from __future__ import annotations

import os
import sys
import threading
from typing import Final

_MARKS: Final = "_failed_acquires"


def mark_failure(error: BaseException, lock: object) -> None:
    """Note on an error that this thread's `acquire` of `lock` raises it. Several threads may get the same error."""
    vars(error).setdefault(_MARKS, set()).add(_mark(lock))


def handles_failure(lock: object) -> bool:
    """Return whether this thread raises or handles such an error, or another error that is chained to it."""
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
    # Only numbers, because programs pickle errors. The error's traceback keeps the lock alive, and so its id unique.
    return os.getpid(), threading.get_ident(), id(lock)
