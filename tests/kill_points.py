"""Kills a process at every step of what it does to its files, one step at a time.

A step is a call that changes a file or a directory, or a change of a new store. A SIGKILL between two steps leaves the
same at any moment. So all moments are tried, and no clock decides.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any

from coord.store.lmdb.engine import LmdbStage

CHANGES = (
    "open",
    "write",
    "pwrite",
    "pwritev",
    "fsync",
    "fdatasync",
    "ftruncate",
    "rename",
    "replace",
    "unlink",
    "mkdir",
    "rmdir",
    "chown",
)


def kill_at_every_step(action: Callable[[], object]) -> Iterator[int]:
    """Run `action` again and again, each time in a process that dies one step later. Yield the steps it had made.

    This ends when the action has come to its end. The caller prepares and checks the files between two steps.
    """
    steps = 0
    while _is_killed(action, steps):
        yield steps
        steps += 1


def _is_killed(action: Callable[[], object], steps: int) -> bool:
    if child := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        assert code in (0, -signal.SIGKILL), f"failed with {code} before step {steps}"
        return code != 0
    code = 1
    try:
        _arm(steps)
        action()
        code = 0
    finally:
        os._exit(code)


def _arm(steps: int) -> None:
    """Let this process die before it makes one more step than `steps`."""
    left = steps

    def fatal(function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def call(*arguments: Any, **options: Any) -> Any:
            nonlocal left
            left -= 1
            if left < 0:
                os.kill(os.getpid(), signal.SIGKILL)
            return function(*arguments, **options)

        return call

    for name in CHANGES:
        setattr(os, name, fatal(getattr(os, name)))
    for name in ("put", "finish", "close"):
        setattr(LmdbStage, name, fatal(getattr(LmdbStage, name)))
