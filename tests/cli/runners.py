"""Run the table's rows: etcdctl against an etcd, and coord against a node."""

from __future__ import annotations

import io
import os
import re
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from queue import Empty, Queue
from typing import Final

from bench.launcher import Server, single_etcd
from coord.cli.main import main

from .golden import Outcome, outcome
from .table import Row

SOURCE: Final = Path(__file__).parents[2] / "src"
RUN_WAIT_S: Final = 60.0
_ID: Final = re.compile(r"\b[0-9a-f]{12,16}\b")


def clean_environ(**more: str) -> dict[str, str]:
    """Return the environment without the variables that configure etcdctl or coord."""
    kept = {name: text for name, text in os.environ.items() if not name.startswith(("ETCD", "COORD"))}
    return {**kept, **more}


def etcd(directory: Path) -> Server:
    """Return a new etcd."""
    return single_etcd("etcd", directory, "--logger=zap", environ=clean_environ())


def node(directory: Path, *options: str) -> Server:
    """Return a new node of coord."""
    return Server(directory, "default", flags=options, environ=clean_environ(PYTHONPATH=str(SOURCE)))


class RowRunner:
    """Runs rows with one command-line program, and remembers the IDs that rows `keep`."""

    def __init__(self, program: Sequence[str], environ: Mapping[str, str], renamed: Mapping[str, str]) -> None:
        self._program = list(program)
        self._environ = dict(environ)
        self._renamed = renamed
        self._kept: dict[str, str] = {}

    def run_row(self, row: Row) -> Outcome:
        """Run one row."""
        line = row.line
        for name, text in self._kept.items():
            line = line.replace(f"{{{name}}}", text)
        environ = dict(self._environ)
        for name, text in row.env:
            environ[self._rename(name)] = text
        words = [self._rename(word) for word in shlex.split(line)]
        status, stdout, stderr = self._run(words, environ, row)
        if row.keep:
            self._kept[row.keep] = _ID.findall(stdout.decode())[0]
        return outcome(None if row.until else status, stdout, stderr)

    def _rename(self, word: str) -> str:
        for old, new in self._renamed.items():
            word = word.replace(old, new)
        return word

    def _run(self, words: list[str], environ: dict[str, str], row: Row) -> tuple[int, bytes, bytes]:
        if row.until:
            return self._run_until(words, environ, row)
        done = subprocess.run(
            [*self._program, *words],
            input=row.stdin.encode(),
            capture_output=True,
            env=environ,
            timeout=RUN_WAIT_S,
            check=False,
        )
        return done.returncode, done.stdout, done.stderr

    def _run_until(self, words: list[str], environ: dict[str, str], row: Row) -> tuple[int, bytes, bytes]:
        """Run an endless command until it has written enough lines. Its standard input stays open."""
        process = subprocess.Popen(
            [*self._program, *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environ,
        )
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        lines: Queue[bytes] = Queue()
        reader = threading.Thread(target=_read_lines, args=(process.stdout, lines), daemon=True)
        reader.start()
        got: list[bytes] = []
        try:
            for text in row.stdin.splitlines(keepends=True):
                process.stdin.write(text.encode())
                process.stdin.flush()
                if text.startswith("watch") and "progress" in row.stdin:
                    # Neither server answers a progress request that arrives before the watch exists.
                    time.sleep(0.3)
            give_up = time.monotonic() + RUN_WAIT_S
            while len(got) < row.until:
                got.append(lines.get(timeout=max(give_up - time.monotonic(), 0.01)))
        except Empty:
            raise AssertionError(f"{row.line}: {len(got)} lines of {row.until}: {b''.join(got)!r}") from None
        finally:
            process.kill()
            reader.join()
            process.wait()
            stderr = process.stderr.read()
            for stream in (process.stdin, process.stdout, process.stderr):
                stream.close()
        while not lines.empty():
            got.append(lines.get())
        return 0, b"".join(got), stderr


def _read_lines(stream: object, lines: Queue[bytes]) -> None:
    for line in stream:  # type: ignore[attr-defined]
        lines.put(line)


class InProcess(RowRunner):
    """Runs coord's rows in this process, which is faster. Commands that fork or do not end get their own process."""

    def _run(self, words: list[str], environ: dict[str, str], row: Row) -> tuple[int, bytes, bytes]:
        words = [*words, *row.consent.split()]
        if row.until and words[0] == "elect":
            words = [*words, "--ttl=60"]  # as etcdctl has it, because later rows listen to a killed candidate
        if row.until or " -- " in row.line or words[:1] == ["lock"]:
            return super()._run(words, environ, row)
        return run_here(words, environ, row.stdin.encode())


def run_here(words: list[str], environ: Mapping[str, str], stdin: bytes = b"") -> tuple[int, bytes, bytes]:
    """Run one of coord's command lines in this process. Return exit status, stdout and stderr."""
    before = dict(os.environ), sys.argv, sys.stdin, sys.stdout, sys.stderr
    streams = [io.BytesIO(stdin), io.BytesIO(), io.BytesIO()]
    os.environ.clear()
    os.environ.update(environ)
    # A client is named after its program.
    sys.argv = ["coord", *words]
    sys.stdin, sys.stdout, sys.stderr = (io.TextIOWrapper(each, "utf-8", write_through=True) for each in streams)
    try:
        status = main(words)
        return status, streams[1].getvalue(), streams[2].getvalue()
    finally:
        os.environ.clear()
        os.environ.update(before[0])
        sys.argv, sys.stdin, sys.stdout, sys.stderr = before[1:]


def etcdctl(endpoint: str) -> RowRunner:
    """Return a runner that runs etcdctl against `endpoint`."""
    return RowRunner(["etcdctl"], clean_environ(ETCDCTL_API="3", ETCDCTL_ENDPOINTS=endpoint), {})


def coord(endpoint: str) -> RowRunner:
    """Return a runner that runs coord against `endpoint`."""
    environ = clean_environ(PYTHONPATH=str(SOURCE), COORD_ENDPOINTS=endpoint)
    renamed = {"ETCDCTL_": "COORD_", "ETCD_WATCH_": "COORD_WATCH_", "ETCD_LOCK_": "COORD_LOCK_"}
    return InProcess([sys.executable, "-m", "coord"], environ, renamed)
