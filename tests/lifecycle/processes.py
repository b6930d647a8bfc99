"""The processes of a run: each has a log, and none may end unless a step ends it."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from attrs import define, field

from bench.launcher import STOP_TIMEOUT_S, until
from scripts.needs import find, search_path

ENVIRON = {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{search_path()}", "LANG": "C.UTF-8"}
WAIT_S = 240
"""Longer than the pauses after which items come back from a minute's outage."""


@define(eq=False)
class Process:
    """A line for the shell, which can be started many times."""

    name: str
    command: str
    directory: Path
    environ: dict[str, str] = field(factory=dict)
    user: str | None = None
    _running: subprocess.Popen | None = None
    _started_at: int = 0

    @property
    def log(self) -> str:
        """The output of all its starts."""
        return self._log_path.read_text(errors="replace")

    @property
    def recent_log(self) -> str:
        """The output of its last start."""
        return self._log_path.read_bytes()[self._started_at :].decode(errors="replace")

    @property
    def _log_path(self) -> Path:
        return self.directory / f"{self.name}.log"

    def start(self) -> None:
        assert self._running is None
        with self._log_path.open("ab") as log:
            self._started_at = log.tell()
            self._running = subprocess.Popen(
                ["sh", "-c", f"exec {self.command}"], cwd=self.directory, env=ENVIRON | self.environ, user=self.user,
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        """Send a signal, at which it must end well."""
        self.check()
        self._running.send_signal(number)
        self.wait()

    def wait(self) -> None:
        """Wait until it has ended well."""
        status = self._running.wait(STOP_TIMEOUT_S)
        self._running = None
        assert status == 0, f"{self._log_path} ends with status {status}:\n{self.log[-2000:]}"

    def kill(self) -> None:
        """End it and its children, as a power cut does."""
        if self._running is not None:
            kill_family(self._running.pid)
            self._running.wait()
            self._running = None

    def check(self) -> None:
        """Fail if it has ended by itself."""
        status = None if self._running is None else self._running.poll()
        assert status is None, f"{self._log_path} has ended by itself, with status {status}:\n{self.log[-2000:]}"


class Processes:
    """All processes of a run."""

    def __init__(self) -> None:
        self._all: list[Process] = []

    def add(self, name: str, command: str, directory: Path, environ: dict[str, str], **more: Any) -> Process:
        self._all.append(process := Process(name, command, directory, environ, **more))
        return process

    def kill(self) -> None:
        for process in reversed(self._all):
            process.kill()

    def wait_until(self, is_so: Callable[[], Any], what: str, timeout_s: float = WAIT_S) -> Any:
        """Wait for a condition. Fail at once if a process ends by itself."""

        def checked() -> Any:
            for process in self._all:
                process.check()
            return is_so()

        return until(checked, timeout_s, what, each_s=0.25)


def add_postgres(processes: Processes, directory: Path, port: int) -> Process:
    """Make an empty database in a new directory, and return its server, which does not run yet."""
    # PostgreSQL refuses to run as root.
    user = "postgres" if os.geteuid() == 0 else None
    directory.mkdir()
    if user:
        shutil.chown(directory, user)
    programs = Path(find("postgres")).resolve().parent
    output_of(f"{programs}/initdb --no-sync --username postgres data", directory, {}, user)
    command = f"{programs}/postgres -D data -h 127.0.0.1 -p {port} -k '' -F"
    return processes.add("postgres", command, directory, {}, user=user)


def family_of(pid: int) -> set[int]:
    """Return a process and its descendants. `coord register` gives its command a process group of its own."""
    rows = [tuple(map(int, row.split())) for row in subprocess.getoutput("ps -e -o pid= -o ppid=").splitlines()]
    family = {pid}
    while children := {child for child, parent in rows if parent in family} - family:
        family |= children
    return family


def kill_family(pid: int) -> None:
    for member in family_of(pid):
        with suppress(ProcessLookupError):
            os.kill(member, signal.SIGKILL)


def output_of(command: str, directory: Path, environ: dict[str, str], user: str | None = None) -> str:
    """Run a line for the shell, which must succeed."""
    ended = subprocess.run(
        command, shell=True, cwd=directory, env=ENVIRON | environ, user=user, stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=STOP_TIMEOUT_S, check=False,
    )  # fmt: skip
    assert ended.returncode == 0, f"{command}\n{ended.stdout}"
    return ended.stdout
