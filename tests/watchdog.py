"""Kills a pytest process whose test runs for too long, and all processes that it leaves behind.

pytest writes a line for each thing that it starts: the limit in seconds (0 for none), and a name. The watchdog is a
separate program: a thread would block while a test holds the interpreter, and the alarm signal is left to the tests.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from select import select

ANCESTOR_VARIABLE = "STARTED_BY_TESTS_OF"
"""The environment variable that names the pytest process from which a process descends."""
DYING_S = 10.0
"""How long a process may take to print its stacks on a busy machine."""
LOADING_S = 10.0
"""How long the kernel may take to load a program on a busy machine."""
PROC = Path("/proc")
# Positions in the result of `status_of`. See proc_pid_stat(5).
_PARENT = 1
_MEMORY_BYTES = 20
_START_OF_CODE = 23


def parents() -> Iterator[tuple[int, int]]:
    """Yield the ID of every process, and the ID of its parent."""
    if not (PROC / "self" / "stat").exists():
        listed = subprocess.run(["ps", "-A", "-o", "pid=,ppid="], capture_output=True, text=True, check=True)
        yield from ((int(process), int(parent)) for process, parent in map(str.split, listed.stdout.splitlines()))
        return
    for process in processes_in_proc():
        with suppress(OSError):
            yield process, int(status_of(process)[_PARENT])


def processes_in_proc() -> list[int]:
    """Return the ID of every process, or none without `/proc`. `glob` could fail on a process that is just ending."""
    return [int(path.name) for path in PROC.iterdir() if path.name.isdigit()] if PROC.is_dir() else []


def status_of(process: int) -> list[str]:
    """Return the fields of the file `stat` that follow the program's name."""
    return (PROC / str(process) / "stat").read_text(errors="replace").rpartition(")")[2].split()


def is_loading(process: int) -> bool:
    """Return True while the kernel is in the middle of loading a program into `process`."""
    status = status_of(process)
    return status[_MEMORY_BYTES] != "0" and status[_START_OF_CODE] == "0"


def environment_of(process: int) -> list[bytes]:
    """Return the environment of `process`.

    `Popen` returns before the kernel has finished loading the program, and until then the environment reads as empty.
    On a busy machine, that can last longer than the death of the parent, so wait for the loading to end.
    """
    file = PROC / str(process) / "environ"
    give_up = time.monotonic() + LOADING_S
    while not file.read_bytes() and is_loading(process) and time.monotonic() < give_up:
        time.sleep(0.01)
    return file.read_bytes().split(b"\0")


def started_by(ancestor: int) -> list[int]:
    """Return all descendants of `ancestor`, without this process.

    A descendant whose parent has ended is found by its environment, where the system shows that.
    """
    children: dict[int, list[int]] = {}
    for process, parent in parents():
        children.setdefault(parent, []).append(process)
    found = [ancestor, *orphans_of(ancestor)]
    for process in found:
        found += [child for child in children.get(process, ()) if child != os.getpid() and child not in found]
    return found[1:]


def orphans_of(ancestor: int) -> Iterator[int]:
    mark = f"{ANCESTOR_VARIABLE}={ancestor}".encode()
    for process in processes_in_proc():
        with suppress(OSError):
            if mark in environment_of(process):
                yield process


def end(process: int, name: str, limit_s: float) -> None:
    """Make `process` print the stacks of all its threads, then kill it and its descendants."""
    left_over = started_by(process)
    print(
        f"\n== {name} reached its limit of {limit_s:g} s and is ended, with {len(left_over)} processes that it started."
        " All stacks, innermost call first:",
        file=sys.stderr,
        flush=True,
    )
    # pytest's faulthandler handles this signal, even while a thread holds the interpreter or a lock.
    os.kill(process, signal.SIGABRT)
    give_up = time.monotonic() + DYING_S
    while os.getppid() == process and time.monotonic() < give_up:
        time.sleep(0.05)
    kill([process, *left_over])


def kill(processes: Iterable[int]) -> None:
    for process in processes:
        with suppress(ProcessLookupError):
            os.kill(process, signal.SIGKILL)


def watch(process: int) -> None:
    """Read what `process` writes to standard input, until `process` ends."""
    # Read without a buffer, because `select` does not see buffered data.
    pending = b""
    limit_s = 0.0
    name = ""
    give_up: float | None = None
    while True:
        left_s = None if give_up is None else max(give_up - time.monotonic(), 0.0)
        if not select([0], [], [], left_s)[0]:
            if os.getppid() == process:  # otherwise `process` has ended, and a fork of it still holds the pipe open
                end(process, name, limit_s)
            return
        data = os.read(0, 65_536)
        if not data:
            kill(orphans_of(process))
            return
        *lines, pending = (pending + data).split(b"\n")
        if lines:
            seconds, _, text = lines[-1].decode().partition(" ")
            limit_s = float(seconds)
            name = text
            give_up = time.monotonic() + limit_s if limit_s else None


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    watch(int(sys.argv[1]))
