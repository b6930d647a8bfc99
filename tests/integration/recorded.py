"""Records what a test does to its nodes, for the judge of `coord explain`.

A test only stores its run, and only if `EXPLAIN_RUNS` names a directory. The judge comes later, so it fails no test.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from attrs import define, field

from bench.launcher import START_TIMEOUT_S, STOP_TIMEOUT_S, Server
from simulators.explain.record import SUFFIX, Action, Line, Run

_SIGNALS = {
    signal.SIGSTOP: "pause", signal.SIGCONT: "resume", signal.SIGTERM: "stops", signal.SIGINT: "stops",
    signal.SIGKILL: "kill",
}  # fmt: skip
_ALIVE = ("process", "serves", *_SIGNALS.values())


@define(eq=False)
class RecordedServer(Server):
    """A node that remembers its starts, signals and exits."""

    actions: list[Action] = field(factory=list, init=False, repr=False)
    is_wipe_planned: bool = field(default=False, init=False)
    """True if the last wipe was a step of a restore or a replacement, and so no fault."""
    _log_paths: list[Path] = field(factory=list, init=False, repr=False)

    def note(self, what: str, **fields: object) -> None:
        self.actions.append({"at": time.time(), "what": what, "member": self.name, **fields})

    def note_exit(self) -> None:
        """Nobody waits for a process that ends by itself. Its last line tells when it did."""
        path = self._log_paths[-1] if self._log_paths else self.log_path
        if self.process is not None and (status := self.process.poll()) is not None and path.exists():
            # A test may have renamed the node since.
            name = next((one["member"] for one in reversed(self.actions) if one["what"] == "process"), self.name)
            at = max([path.stat().st_mtime, *(one["at"] for one in self.actions if one["what"] in _ALIVE)])
            self.note("leaves" if status == 0 else "fails" if status > 0 else "kill", at=at, member=name)

    def spawn(self, *flags: str, environ: Mapping[str, str] | None = None) -> subprocess.Popen[bytes]:
        self.note_exit()
        if self.lives and not self.data.exists():
            self.note("wipe", is_planned=self.is_wipe_planned)
        self.note("process")
        process = super().spawn(*flags, environ=environ)
        self._log_paths.append(self.log_path)
        return process

    def wait_ready(self, timeout_s: float = START_TIMEOUT_S) -> None:
        super().wait_ready(timeout_s)
        self.note("serves")

    def kill(self) -> None:
        self._note_signal(signal.SIGKILL)
        super().kill()

    def terminate(self) -> int:
        self._note_signal(signal.SIGTERM)
        return super().terminate()

    def stop(self, timeout_s: float = STOP_TIMEOUT_S) -> None:
        self._note_signal(signal.SIGTERM)
        super().stop(timeout_s)

    def send(self, number: signal.Signals) -> None:
        self._note_signal(number)
        super().send(number)

    def _note_signal(self, number: signal.Signals) -> None:
        if number in _SIGNALS and self.process is not None and self.process.poll() is None:
            self.note(_SIGNALS[number])

    def all_lines(self) -> Iterator[Line]:
        for path in filter(Path.exists, self._log_paths):
            for text in path.read_bytes().splitlines():
                with suppress(ValueError):
                    yield json.loads(text)


def run_of(nodes: Collection[RecordedServer]) -> Run:
    """Return the logs so far, and what was done."""
    logs = {node.name: list(node.all_lines()) for node in nodes}
    for node in nodes:
        node.note_exit()
    actions = sorted((one for node in nodes for one in node.actions), key=lambda one: one["at"])
    return Run(logs, [*actions, {"at": time.time(), "what": "end", "is_real": True}])


def keep_run(nodes: Collection[RecordedServer]) -> None:
    """Store the run under the name of its test, if that is asked for."""
    current = os.environ.get("PYTEST_CURRENT_TEST", "")
    # Other tests borrow these nodes too, but do not record the faults that they cause.
    if (directory := os.environ.get("EXPLAIN_RUNS")) and current.startswith("tests/integration/"):
        test = re.sub(r"\W+", "_", current.rpartition("/test_")[2])
        run_of(nodes).save(Path(directory) / f"{test[:100]}{time.time_ns()}{SUFFIX}")
