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


def parents() -> Iterator[tuple[int, int]]:
    """Yield the ID of every process, and the ID of its parent."""
    if not Path("/proc/self/stat").exists():
        listed = subprocess.run(["ps", "-A", "-o", "pid=,ppid="], capture_output=True, text=True, check=True)
        yield from ((int(process), int(parent)) for process, parent in map(str.split, listed.stdout.splitlines()))
        return
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            yield int(stat.parent.name), int(stat.read_text(errors="replace").rpartition(")")[2].split()[1])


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
    for environ in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):
            if mark in environ.read_bytes().split(b"\0"):
                yield int(environ.parent.name)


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
