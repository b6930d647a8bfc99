"""Shared tools of `make clients`: building the clients, and running programs while nodes are killed."""

from __future__ import annotations

import os
import queue
import shutil
import signal
import subprocess
import threading
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from scripts.needs import DOWNLOAD
from tests.integration.processes import ProcessCluster

SOURCES = Path(__file__).parent
BUILT = SOURCES.parent.parent / "build" / "clients"
BUILD_TIMEOUT_S = 1200
TIMEOUT_S = 180
LINES_KEPT = 60


class Fault(Exception):
    """A difference from etcd, described by the text."""


@contextmanager
def started(*command: str, **options: object) -> Iterator[subprocess.Popen[str]]:
    """Run a program during the block. At the end, kill it and everything that it started."""
    process = subprocess.Popen(command, text=True, start_new_session=True, **options)  # type: ignore[call-overload]
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def run(
    *command: str, timeout_s: float = TIMEOUT_S, directory: Path | None = None, environ: Mapping[str, str] | None = None
) -> str:
    """Run a program to its end, and return its output."""
    settings = {**os.environ, **(environ or {})}
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with started(*command, cwd=directory, env=settings, **streams) as process:
        try:
            printed, _ = process.communicate(timeout=timeout_s)
        except subprocess.TimeoutExpired:
            raise Fault(f"{' '.join(command)}: did not end within {timeout_s} s") from None
    if process.returncode:
        raise Fault(f"{' '.join(command)}: status {process.returncode}\n{printed}")
    return printed


def download(*command: str, directory: Path) -> None:
    """Run a program that downloads packages. Only such a program is tried again."""
    run(DOWNLOAD, *command, timeout_s=BUILD_TIMEOUT_S, directory=directory)


def build_go(name: str, package: str, output: str) -> Path:
    """Build a package of a Go module. Return the path of `output`, which is a directory if it ends with a slash."""
    download("go", "mod", "download", directory=SOURCES / name)
    run("go", "build", "-o", f"{BUILT}/{output}", package, timeout_s=BUILD_TIMEOUT_S, directory=SOURCES / name)
    return BUILT / output


def build_directory(name: str) -> Path:
    """Return a copy of a client's sources in which to build. Earlier build results are kept."""
    place = BUILT / name
    shutil.copytree(SOURCES / name, place, dirs_exist_ok=True)
    return place


class Program:
    """A running program that reads and prints lines."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self._lines: queue.Queue[str | None] = queue.Queue()
        self._last: deque[str] = deque(maxlen=LINES_KEPT)
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                self._lines.put(line.rstrip())
        self._lines.put(None)

    def say(self, line: str) -> None:
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # the program has ended, which the next `wait_for` reports
            self._process.stdin.write(line + "\n")
            self._process.stdin.flush()

    def wait_for(self, wanted: str | None) -> None:
        """Read until the program prints this line, or until it ends if `wanted` is None."""
        while True:
            try:
                line = self._lines.get(timeout=TIMEOUT_S)
            except queue.Empty:
                raise Fault(f"not within {TIMEOUT_S} s: {wanted or 'its end'}\n{self._output}") from None
            if line == wanted:
                return
            if line is None:
                raise Fault(f"ended with status {self._process.wait()} before {wanted!r}\n{self._output}")
            self._last.append(line)

    def finish(self) -> None:
        """Close its input, and check that it ends with status 0."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        self.wait_for(None)
        if status := self._process.wait(TIMEOUT_S):
            raise Fault(f"status {status}\n{self._output}")

    @property
    def _output(self) -> str:
        return "\n".join(self._last)


def run_through_failovers(cluster: ProcessCluster, *command: str) -> None:
    """Run a client's program, and kill each node in turn while it watches, the leader first.

    The program gets the endpoints as its argument, and the credentials if the cluster is secured. It tries the client's
    calls and prints `watching` once it has a watch, a lease that it keeps alive, and a lock. From then on it puts each
    line that it reads, and prints `saw` and the value for each put that the watch sees. At the end of its input, it
    checks that it still has the lease and the lock.
    """
    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with started(*command, cluster.endpoints, *cluster.credentials, **streams) as process:
        program = Program(process)
        program.wait_for("watching")
        for name in (cluster.leader(), *cluster.followers()):
            cluster[name].kill()
            cluster.leader(besides=name)
            program.say(f"without {name}")
            program.wait_for(f"saw without {name}")
            cluster.restore()
        program.finish()
