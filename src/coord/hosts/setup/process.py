"""Finds the process of a node that runs without systemd, by the lock of its data directory."""

from __future__ import annotations

import fcntl
import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

from coord.command_base.errors import CommandError
from coord.store.data_directory import LOCK_NAME

_LOCK_BYTES_MAX: Final = 64


def is_in_use(data: Path) -> bool:
    """Return whether a process holds the lock on this data directory."""
    return _holder(data) is not None


def ask_to_stop(data: Path) -> None:
    """Send SIGTERM to the node that holds the lock on this data directory, if there is one."""
    if (holder := _holder(data)) is None:
        return
    pid, _, command = holder.partition("\n")
    if command:
        raise CommandError(
            f"{data} is in use by process {pid}, which runs '{command}'", hint="wait until that process has exited"
        )
    # Check that this pid really has the lock file open. A node in a container records a pid from its own namespace,
    # which may be an unrelated process here.
    if pid.isdigit() and _has_open(pid, data / LOCK_NAME):
        with suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGTERM)


def _holder(data: Path) -> str | None:
    """Return the content of the data directory's lock file if a process holds the lock, and otherwise None."""
    with suppress(FileNotFoundError), (data / LOCK_NAME).open(errors="replace") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return file.read(_LOCK_BYTES_MAX)
    return None


def _has_open(pid: str, path: Path) -> bool:
    if not Path("/proc/self/fd").exists():
        return True  # macOS has no /proc, but also no PID namespaces
    for descriptor in Path("/proc", pid, "fd").glob("*"):
        with suppress(OSError):
            if descriptor.samefile(path):
                return True
    return False
