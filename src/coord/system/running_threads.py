"""Keeps a process from exiting while one of its threads may still run in OpenSSL.

1. A thread has used TLS, and ends. OpenSSL begins to free the state that it has kept for this thread.
2. The main thread exits. OpenSSL's exit handler frees the states of all threads, and its locks.
3. The first thread goes on. The process crashes, although its work has succeeded.

A daemon thread that waits for the GIL is in that race too, because the interpreter ends it. Only the kernel knows
whether a thread still runs.
"""

from __future__ import annotations

import _thread
import os
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from coord.system import real_time

_WAIT_S_MAX: Final = 1.0
_THREADS: Final = "/proc/self/task"
_RUNNING_STATES: Final = (b"R", b"D")


def await_threads(native_ids: Iterable[int]) -> None:
    """Wait a short time until each of these threads sleeps or has ended. Without Linux's `/proc`, this does nothing."""
    deadline = real_time.monotonic() + _WAIT_S_MAX
    for native_id in set(native_ids) - {_thread.get_native_id()}:
        while _is_running(native_id) and real_time.monotonic() < deadline:
            time.sleep(0.001)


def await_all_threads() -> None:
    """Wait a short time until every other thread of this process is asleep or has ended."""
    with suppress(OSError):
        await_threads(map(int, os.listdir(_THREADS)))  # noqa: PTH208  # `pathlib` would slow down each command


def _is_running(native_id: int) -> bool:
    try:
        # This read releases the GIL. So a thread that was asleep only because it waited for the GIL wakes up, and is
        # correctly seen as running.
        with open(f"{_THREADS}/{native_id}/stat", "rb") as file:  # noqa: PTH123  # `pathlib` is slow to import
            return file.read().rpartition(b") ")[2].startswith(_RUNNING_STATES)
    except OSError:
        return False
